"""A copy that is no longer than the plan is a loss only if it shows other bytes."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.decide.plan_completion import list_ends_to_compare
from flightmode.errors import ArchiveError
from flightmode.model.wal.longest_history import Copy, LongestHistory, WalRange, build_node_copy, find_longest_history
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.postgres.wal.read_samples_setup import SIZE, build_page

NAME, END, FIRST = "000000010000000000000002", Lsn(3 * SIZE), TimelineHistory(1)
STORED = Copy("first", FIRST, (WalRange(Lsn(SIZE), END),))
OWN = build_page(2 * SIZE)[:100]
OTHER = OWN.replace(b"x", b"y")


def plan_without_wal(history: TimelineHistory, end: Lsn) -> LongestHistory:
    return find_longest_history([build_node_copy("this node", history, end)])


def build_comparison(room: Path, stored: bytes, failure: Exception | None = None) -> Callable[[], Awaitable[bool]]:
    """The standby has a recycled file's bytes after its WAL switch, and the storage has zeros."""

    def fetch(_name: str, into: Path, _checksum: str) -> None:
        into.write_bytes(stored.ljust(SIZE, b"\0"))
        if failure is not None:
            raise failure

    for each in ("pg_wal", "first"):
        (room / each).mkdir()
    (room / "pg_wal" / NAME).write_bytes(OWN.ljust(SIZE, b"r"))
    copies = WitnessAndStorages(lambda: Mock(data_dir=room), None, room, {}, 0.0)
    copies._place, copies._size, copies._copies = room, SIZE, {"first": STORED}
    copies._stored = {"first": (Mock(fetch_segment=AsyncMock(side_effect=fetch)), Mock(files={NAME: Mock()}))}
    return partial(copies.has_other_wal, plan_without_wal(FIRST, END), "first", END)


@pytest.mark.parametrize("differs", [True, False])
async def test_only_the_bytes_before_the_padding_count(tmp_path: Path, differs: bool) -> None:
    assert await build_comparison(tmp_path, OTHER if differs else OWN)() == differs


@pytest.mark.parametrize("failure", [TimeoutError(), ArchiveError("it broke off")], ids=repr)
async def test_a_failed_fetch_stops_nothing_and_leaves_no_segment(tmp_path: Path, failure: Exception) -> None:
    assert not await build_comparison(tmp_path, OTHER, failure)()
    assert not (tmp_path / "first" / NAME).exists()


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
    ends = list_ends_to_compare(plan_without_wal(history, Lsn(end)), [STORED])
    assert ends.get("first") == compared
