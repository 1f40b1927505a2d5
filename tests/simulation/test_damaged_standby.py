"""S9: a standby whose PostgreSQL exits at each start gets one new copy, and only if its data is the cause."""

from dataclasses import replace

import pytest

from flightmode.model.postgres.postgres_state import FenceView, PostgresView
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from simulator.fault import Fault
from simulator.fault_plan import Faults
from simulator.history import CopyBegan
from simulator.postgres import SimServer
from simulator.postgres_port import SimPostgres
from simulator.run import Result
from simulator.wal import Data
from tests.simulation.stories import AT_S, leaders, play, rules

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def add_failing_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Add two faults.  "damage file" stays with one directory, and "break starts" with the machine for its time."""
    damaged_data: list[Data | None] = []
    sqlstate_by_node: dict[str, str] = {}
    come_up = SimServer._come_up
    look_at_stopped = SimPostgres._stopped

    def find_failure(server: SimServer) -> ServerFailure | None:
        is_damaged = any(data is server.data for data in damaged_data)
        sqlstate = "XX001" if is_damaged else sqlstate_by_node.get(server.name)
        return None if sqlstate is None else ServerFailure(FailureStage.RECOVERY, "it fails", sqlstate=sqlstate)

    def damage_file(faults: Faults, fault: Fault, node: str) -> None:
        damaged_data.append(faults._world.servers[node].data)
        faults._world.servers[node].kill_postmaster()

    def break_starts(faults: Faults, fault: Fault, node: str) -> None:
        sqlstate_by_node[node] = fault.other
        faults._world.servers[node].kill_postmaster()
        faults._for(fault, lambda: sqlstate_by_node.pop(node))

    def come_up_or_exit(server: SimServer) -> None:
        if find_failure(server) is None:
            come_up(server)
        else:
            server._crash()

    def look_with_failure(postgres: SimPostgres, fence: FenceView) -> PostgresView:
        return replace(look_at_stopped(postgres, fence), failure=find_failure(postgres._server))

    monkeypatch.setattr(Faults, "_damage_file", damage_file, raising=False)
    monkeypatch.setattr(Faults, "_break_starts", break_starts, raising=False)
    monkeypatch.setattr(SimServer, "_come_up", come_up_or_exit)
    monkeypatch.setattr(SimPostgres, "_stopped", look_with_failure)


def list_clones(result: Result) -> list[CopyBegan]:
    return [copy for copy in result.history.of(CopyBegan) if copy.at_s > AT_S and copy.how == "clone"]


@pytest.mark.parametrize(("node", "expected"), [("fra", ["ams"]), ("ams", ["ams", "fra"])])
def test_a_damaged_node_takes_one_copy_and_the_cluster_is_whole_again(node: str, expected: list[str]) -> None:
    result = play(Fault(AT_S, "damage file", node), lasts_s=AT_S + 40)
    assert leaders(result) == expected
    (clone,) = list_clones(result)
    assert (clone.node, clone.at_s < AT_S + 35) == (node, True)


def test_no_copy_begins_while_the_primary_is_down() -> None:
    result = play(Fault(AT_S, "damage file", "fra"), Fault(AT_S + 8, "power", "ams", 40.0), lasts_s=AT_S + 60)
    (clone,) = list_clones(result)
    assert clone.at_s > AT_S + 48


@pytest.mark.parametrize(("sqlstate", "copies"), [("53100", 0), ("XX000", 1)])
def test_a_cause_on_the_machine_costs_at_most_one_copy_and_few_starts(sqlstate: str, copies: int) -> None:
    result = play(Fault(AT_S, "break starts", "fra", 90.0, sqlstate), lasts_s=AT_S + 90)
    assert len(list_clones(result)) == copies
    starts = [rule for rule in rules(result, "fra") if rule.startswith("rejoin: start")]
    assert 5 < len(starts) < 14, "one start in every five seconds would make twenty"
