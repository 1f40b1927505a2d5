"""A copy that is no longer than the plan is a loss only if it shows other bytes."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.decide.plan_completion import list_ends_to_compare
from flightmode.errors import ArchiveError
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.wal.longest_history import Base, Copy, WalRange, build_node_copy, find_longest_history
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
    return partial(copies.has_other_wal, plan, "first", END)


@pytest.mark.parametrize("is_added", [True, False])
@pytest.mark.parametrize("differs", [True, False])
async def test_only_the_bytes_before_the_padding_count(tmp_path: Path, differs: bool, is_added: bool) -> None:
    assert await build_comparison(tmp_path, OTHER if differs else OWN, is_added=is_added)() == differs


@pytest.mark.parametrize("failure", [TimeoutError(), ArchiveError("it broke off")], ids=repr)
async def test_a_failed_fetch_stops_nothing_and_leaves_no_segment(tmp_path: Path, failure: Exception) -> None:
    assert not await build_comparison(tmp_path, OTHER, failure)()
    assert not (tmp_path / "first" / NAME).exists()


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
    assert not await compare()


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
    assert ends.get("first") == compared


@pytest.mark.parametrize(
    ("own_end", "backup", "is_compared"), [(0, 8, True), (-8, 8, False), (-8, 0, False), (-16, -8, True)]
)
def test_a_rebuild_compares_no_copy_that_ends_between_the_standby_and_the_backup(
    own_end: int, backup: int, is_compared: bool
) -> None:
    """The positions count from the copy's end."""
    start, standby = Lsn(END + backup), StandbyWal("7", FIRST, Lsn(END + own_end), FIRST)
    second = Copy("second", FIRST, (WalRange(start, Lsn(END + SIZE)),), (Base(start, start, "full"),))
    assert ("first" in list_ends_to_compare(standby, find_longest_history([second]), [STORED])) == is_compared
