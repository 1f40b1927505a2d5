"""A copy that is no longer than the plan is a loss if it shows other bytes, and unknown if it shows none."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent import other_copies
from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.decide.plan_completion import list_ends_to_compare
from flightmode.errors import ArchiveError, DataUnreadable, FlightmodeError
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.wal.longest_history import (
    Base,
    Copy,
    LongestHistory,
    SilentCopy,
    WalRange,
    build_node_copy,
    find_longest_history,
)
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
    copies._copies["first"] = stored
    standby, plan = StandbyWal("7", FIRST, Lsn(2 * SIZE + len(OWN)), FIRST), find_longest_history([stored])
    ((own, end),) = list_ends_to_compare(standby, plan, ()).items()
    assert (own.name, end) == ("this node", standby.end)
    assert await copies.has_other_wal(plan, own, end) == differs
    with pytest.raises(DataUnreadable, match="first does not have"):
        await copies.has_other_wal(plan, own, Lsn(8))


def build_rebuild(room: Path, stored: bytes, wal: tuple[WalRange, ...]) -> tuple[WitnessAndStorages, LongestHistory]:
    """The backup begins after the segment NAME."""
    copies = build_comparison(room, stored).func.__self__
    copies._copies["first"] = replace(STORED, wal=wal, bases=(Base(Lsn(END + 8), Lsn(END + 8), "a"),))
    return copies, find_longest_history([copies._copies["first"]])


@pytest.mark.parametrize("differs", [True, False])
async def test_a_rebuild_compares_another_node_up_to_the_end_of_a_segment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, differs: bool
) -> None:
    async def fetch(_config: object, member: str, name: str, length: int, _within_s: float) -> bytes:
        assert (member, name) == ("lhr", NAME)
        return (OTHER if differs else OWN).ljust(SIZE, b"r")[:length]

    monkeypatch.setattr(other_copies, "fetch_peer_segment", fetch)
    copies, plan = build_rebuild(tmp_path, OWN, (WalRange(Lsn(SIZE), Lsn(5 * SIZE)),))
    assert await copies.has_other_wal(plan, build_node_copy("lhr", FIRST, END), END) == differs


async def test_a_stored_segment_must_match_its_checksum(tmp_path: Path) -> None:
    """Otherwise a damaged file would count as other WAL."""
    compare = build_comparison(tmp_path, OWN)
    await compare()
    archive, catalog = compare.func.__self__._stored["first"]
    assert archive.fetch_segment.call_args.args[2] is catalog.files[NAME].checksum


def test_a_storage_is_compared_where_its_wal_ends_and_not_its_backup() -> None:
    stored, end = replace(STORED, bases=(Base(END, Lsn(END + 8), "a"),)), Lsn(END + 16)
    plan = find_longest_history([build_node_copy("this node", FIRST, end)])
    assert list_ends_to_compare(StandbyWal("7", FIRST, end, FIRST), plan, [stored]) == {stored: END}


@pytest.mark.parametrize("stored", [OWN, OTHER], ids=["from before a reset", "of a clone"])
async def test_a_foreign_segment_does_not_stand_for_the_backup(tmp_path: Path, stored: bytes) -> None:
    """The storage lists the file, but `build_storage_copy` leaves it out: it is not of the backup's history."""
    copies, plan = build_rebuild(tmp_path, stored, (WalRange(Lsn(SIZE), Lsn(2 * SIZE)), WalRange(END, Lsn(5 * SIZE))))
    end = Lsn(2 * SIZE + len(OWN))
    with pytest.raises(DataUnreadable):
        await copies.has_other_wal(plan, build_node_copy("this node", FIRST, end), end)


def test_a_copy_that_shows_only_wal_after_its_fork_is_not_passed_over() -> None:
    second = TimelineHistory(2, (TimelineSwitch(1, Lsn(SIZE - 8)),))
    plan = find_longest_history([build_node_copy("this node", second, END)])
    assert list_ends_to_compare(StandbyWal("7", second, END, second), plan, [WITNESS]) == {WITNESS: SIZE - 8}
