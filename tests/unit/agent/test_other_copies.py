"""A copy that is no longer than the plan is a loss if it shows other bytes, and unknown if it shows none."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.decide.plan_completion import list_ends_to_compare
from flightmode.errors import ArchiveError, DataUnreadable, FlightmodeError
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.wal.longest_history import Base, Copy, SilentCopy, WalRange, build_node_copy, find_longest_history
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.postgres.wal.read_samples_setup import SIZE, build_page

NAME, END, FIRST = "000000010000000000000002", Lsn(3 * SIZE), TimelineHistory(1)
STORED = Copy("first", FIRST, (WalRange(Lsn(SIZE), END),))
WITNESS = Copy("wit", FIRST, (WalRange(Lsn(SIZE), Lsn(END + 8)),))
OWN = build_page(2 * SIZE)[:100]
OTHER = OWN.replace(b"x", b"y")


def build_comparison(
    room: Path, stored: bytes, failure: Exception | None = None, *, is_added: bool = False, own: Copy | None = None
) -> Callable[[], Awaitable[bool]]:
    """The standby has a recycled file's bytes after its WAL switch, and the storage has zeros.

    `is_added`: the standby lacks that segment, and the plan takes it from the witness.
    `own`: another standby, to which the plan adds what the witness has.
    """

    def fetch(_name: str, into: Path, _checksum: str) -> None:
        into.write_bytes(stored.ljust(SIZE, b"\0"))
        if failure is not None:
            raise failure

    for each in ("pg_wal", "plan", "first"):
        (room / each).mkdir()
    (room / ("plan" if is_added else "pg_wal") / NAME).write_bytes(OWN.ljust(SIZE, b"r"))
    copies = WitnessAndStorages(lambda: Mock(data_dir=room), None, room, {}, 0.0)
    copies._place, copies._size, copies._copies = room, SIZE, {"first": STORED, "wit": WITNESS}
    copies._stored = {"first": (Mock(fetch_segment=AsyncMock(side_effect=fetch)), Mock(files={NAME: Mock()}))}
    node = own or build_node_copy("this node", FIRST, Lsn(SIZE + 8) if is_added else END)
    plan = find_longest_history([node, WITNESS] if is_added or own else [node])
    return partial(copies.has_other_wal, plan, STORED, END)


@pytest.mark.parametrize("is_added", [True, False])
@pytest.mark.parametrize("differs", [True, False])
async def test_only_the_bytes_before_the_padding_count(tmp_path: Path, differs: bool, is_added: bool) -> None:
    assert await build_comparison(tmp_path, OTHER if differs else OWN, is_added=is_added)() == differs


@pytest.mark.parametrize("failure", [TimeoutError(), ArchiveError("it broke off")], ids=repr)
async def test_a_failed_fetch_proves_nothing_and_leaves_no_segment(tmp_path: Path, failure: Exception) -> None:
    with pytest.raises(FlightmodeError, match=f"first did not give {NAME} within 10 s|it broke off"):
        await build_comparison(tmp_path, OWN, failure)()
    assert not (tmp_path / "first" / NAME).exists()


async def test_a_recycled_file_proves_nothing(tmp_path: Path) -> None:
    with pytest.raises(DataUnreadable):
        await build_comparison(tmp_path, build_page(SIZE))()


async def test_a_copy_that_ends_before_the_added_wal_is_compared_with_the_standby(tmp_path: Path) -> None:
    assert await build_comparison(tmp_path, OTHER, own=build_node_copy("this node", FIRST, Lsn(END + 4)))()


async def test_the_segment_of_a_fork_has_the_name_of_the_plans_timeline(tmp_path: Path) -> None:
    second = TimelineHistory(2, (TimelineSwitch(1, Lsn(END - 8)),))
    compare = build_comparison(tmp_path, OTHER, own=build_node_copy("this node", second, END))
    (tmp_path / "pg_wal" / NAME).rename(tmp_path / "pg_wal" / f"00000002{NAME[8:]}")
    assert await compare()


async def test_nothing_is_fetched_for_a_segment_that_the_standby_has_recycled(tmp_path: Path) -> None:
    compare = build_comparison(tmp_path, OTHER, AssertionError("it was fetched"))
    (tmp_path / "pg_wal" / NAME).unlink()
    with pytest.raises(DataUnreadable, match=f"this node no longer has {NAME}"):
        await compare()


@pytest.mark.parametrize(
    ("history", "end", "compared"),
    [
        (FIRST, END + 8, END),
        (FIRST, END, END),
        (FIRST, END - 8, None),
        (TimelineHistory(2, (TimelineSwitch(1, Lsn(END - 8)),)), END + 8, END - 8),
    ],
)
def test_a_copy_is_compared_at_its_end_or_its_fork(history: TimelineHistory, end: int, compared: int | None) -> None:
    plan = find_longest_history([build_node_copy("this node", history, Lsn(end))])
    ends = list_ends_to_compare(StandbyWal("7", history, Lsn(end), history), plan, [STORED])
    assert ends.get(STORED) == compared


def test_another_node_is_compared_unless_it_is_silent_or_longer() -> None:
    ends = {"lhr": END - 8, "par": END, "mad": END + 8, "ams": END - 8}
    nodes = [build_node_copy(name, FIRST, Lsn(end)) for name, end in ends.items()]
    plan = find_longest_history([build_node_copy("this node", FIRST, END), SilentCopy("ams", "it is stopped")])
    assert list_ends_to_compare(StandbyWal("7", FIRST, END, FIRST), plan, nodes) == {nodes[0]: END - 8, nodes[1]: END}


@pytest.mark.parametrize("differs", [True, False])
async def test_a_rebuild_compares_the_standby_with_the_storage_of_its_backup(tmp_path: Path, differs: bool) -> None:
    """The backup is newer than the standby, so the plan has no WAL where the standby ends."""
    copies = build_comparison(tmp_path, OTHER if differs else OWN).func.__self__
    stored = replace(STORED, wal=(WalRange(Lsn(SIZE), Lsn(5 * SIZE)),), bases=(Base(Lsn(END + 8), Lsn(END + 8), "a"),))
    standby, plan = StandbyWal("7", FIRST, Lsn(2 * SIZE + len(OWN)), FIRST), find_longest_history([stored])
    ((own, end),) = list_ends_to_compare(standby, plan, ()).items()
    assert (own.name, end) == ("this node", standby.end)
    assert await copies.has_other_wal(plan, own, end) == differs
    with pytest.raises(DataUnreadable, match="first does not have"):
        await copies.has_other_wal(plan, own, Lsn(SIZE + 8))
