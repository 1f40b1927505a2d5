"""The advice for a slow disk depends on whether commits wait for it, and on the other disks."""

from typing import Any

import pytest

from flightmode.api.state.health_findings import findings_at
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.member import NO_FENCE
from flightmode.model.cluster.slow_disk import SlowDisk
from tests.unit.health.needs_setup import ALL, PAUSED, SOLO
from tests.unit.views import STATE, member, seen, store, view

SLOW = SlowDisk("/data/pg_wal", None, 1.0)
STOP = "systemctl stop flightmode-agent flightmode-fence"
EXPLAIN = "flightmode explain FM695"


@pytest.mark.parametrize(
    ("state", "remedies"),
    [
        (STATE, {"ams": STOP}),
        (PAUSED, {"ams": EXPLAIN}),
        (STATE, {"fra": STOP}),
        (STATE, {"wit": EXPLAIN}),
        (STATE, {"ams": EXPLAIN, "fra": EXPLAIN}),
        (SOLO, {"ams": EXPLAIN}),
        (SOLO, {"fra": STOP}),
    ],
)
def test_a_command_is_only_advised_where_it_helps(state: ClusterState, remedies: dict[str, str]) -> None:
    records = (seen(member(name, slow_disk=SLOW if name in remedies else None)) for name in ALL)
    witness = view("wit", store=store(*records, state=state))
    findings = findings_at(witness, witness.now_s)
    assert {finding.node: finding.remedy for finding in findings if finding.code == "FM695"} == remedies


@pytest.mark.parametrize("defect", [{"fence_level": NO_FENCE}, {"streaming": False}, {"disk_free": 0.0}])
def test_nobody_is_told_to_stop_a_primary_whose_standby_can_t_take_over(defect: dict[str, Any]) -> None:
    records = (seen(member("ams", slow_disk=SLOW)), seen(member("fra", **defect)), seen(member("wit")))
    witness = view("wit", store=store(*records))
    assert [finding.remedy for finding in findings_at(witness, witness.now_s) if finding.code == "FM695"] == [EXPLAIN]


def test_nobody_is_told_to_stop_the_standby_of_a_silent_primary() -> None:
    records = (seen(member("ams"), 30), seen(member("fra", slow_disk=SLOW)), seen(member("wit")))
    witness = view("wit", store=store(*records))
    assert [finding.remedy for finding in findings_at(witness, witness.now_s) if finding.code == "FM695"] == [EXPLAIN]
