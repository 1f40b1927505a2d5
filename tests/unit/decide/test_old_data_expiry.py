"""Old data expires only while two nodes have each commit that its clone's source had (I10)."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.decide.old_data_expiry import find_expiry_time
from flightmode.model.postgres.old_data import CloneSource
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.decide.views import AMS, FRA, HERE, ON_3, PRIMARY, SOLO, STANDBY, WALL_S, member

SOURCE = CloneSource(SOLO.system_identifier, 3, HERE, 100.0)


def fork(timeline: int, at: int) -> dict[str, Any]:
    return {"history": TimelineHistory(timeline, (*ON_3.ancestors, TimelineSwitch(3, Lsn(at))))}


@pytest.mark.parametrize("changed", ["ams", "fra"])
@pytest.mark.parametrize(
    ("change", "expires"),
    [
        ({}, True),
        (fork(4, HERE), True),
        # The promoted standby's disk was reset to a snapshot.
        (fork(4, HERE - 8), False),
        (fork(5, HERE), True),
        (fork(5, HERE - 8), False),
        ({"history": TimelineHistory(5, ON_3.ancestors)}, False),
        ({"history": None}, False),
        ({"position": Lsn(HERE - 8)}, False),
        ({"system_identifier": "1"}, False),
        ({"term": SOLO.term - 1}, False),
        ({"wall_s": WALL_S - 3600}, False),
        ({"run": PostgresRunState.ABSENT, "streaming": False}, False),
    ],
)
def test_both_nodes_must_have_its_commits(changed: str, change: dict[str, Any], expires: bool) -> None:
    pair = (member(AMS, PRIMARY), member(FRA, STANDBY))
    members = [replace(each, wall_s=WALL_S, position=Lsn(HERE + 9000)) for each in pair]
    members = [replace(each, **change) if each.name == changed else each for each in members]
    assert find_expiry_time(SOURCE, SOLO, members, WALL_S) == (100.0 + 7 * 86400 if expires else None)
