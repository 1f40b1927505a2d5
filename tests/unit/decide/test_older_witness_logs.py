"""An older log counts where it has WAL of the cluster's history that the newest lacks."""

from dataclasses import replace

import pytest

from flightmode.decide.older_witness_logs import choose_older_logs, may_lack_older_wal
from flightmode.model.backups.witness_wal import FetchedWal, ListedLog
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch

HISTORY = TimelineHistory(3, (TimelineSwitch(1, Lsn(50)),))


@pytest.mark.parametrize(
    ("fetched", "system", "timeline", "end", "usable"),
    [
        pytest.param((70, 90), "7", 3, 60, [True], id="before a hole"),
        pytest.param((70, 90), "7", 3, 70, [True], id="adjacent"),
        pytest.param((70, 90), "7", 1, 80, [True], id="only its abandoned end overlaps"),
        pytest.param((10, 30), "7", 1, 50, [True], id="a new timeline catches up"),
        pytest.param((70, 90), "7", 3, 80, [False], id="the fetch has refused to join it"),
        pytest.param((70, 90), "7", 1, 20, [], id="the standby has it"),
        pytest.param((70, 90), "7", 2, 60, [], id="another history"),
        pytest.param((70, 90), "8", 3, 60, [], id="another database"),
    ],
)
def test_the_choice_of_a_log(
    fetched: tuple[int, int], system: str, timeline: int, end: int, usable: list[bool]
) -> None:
    newest = FetchedWal("7", 2, 3, 10, Lsn(fetched[0]), Lsn(fetched[1]))
    log = ListedLog(1, system, timeline, Lsn(10), Lsn(end))
    assert may_lack_older_wal(newest, HISTORY, Lsn(20))
    assert choose_older_logs([log], newest, HISTORY, Lsn(20)) == [(log, each) for each in usable]
    other = replace(log, may_differ=True)
    assert choose_older_logs([other], newest, HISTORY, Lsn(20)) == [(other, False) for _ in usable]


def test_a_log_that_continues_the_standby_needs_no_other() -> None:
    assert not may_lack_older_wal(FetchedWal("7", 2, 3, 10, Lsn(20), Lsn(60)), HISTORY, Lsn(20))
