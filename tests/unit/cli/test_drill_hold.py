"""Commands that change the cluster keep drills away, from their first step to their last."""

import json
import threading
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from flightmode.cli.verbs import HOLD_DRILLS, VERBS
from flightmode.errors import DrillInProgress, RequestWrong
from flightmode.model.drills.drill import HOLD_PATH, DrillRequest, DrillsAnswer, DrillsRecord
from flightmode.operations.clients.https import HttpsConnection
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.drills.operations import hold_off_drills
from flightmode.parts.drills.operations.hold_off_drills import hold_drills, send_hold
from flightmode.store import codec
from tests.unit.commands import flightmode
from tests.unit.drill_values import NOW, running

SEEN_BY_THE_GUARD = {"switchover", "failover", "restart", "reload", "reinit", "pause", "resume"}
SEEN_BY_THE_GUARD |= {"drain", "undrain", "maintenance", "backup", "first-aid", "fly", "land"}
LEAVE_THE_CLUSTER_ALONE = {"ack", "drill", "demo", "init", "regain", "adoptable", "check", "people", "ci"}
LEAVE_THE_CLUSTER_ALONE |= {"status-page", "monitoring", "staging", "run", "psql", "agent", "fence", "steward", "proxy"}
LEAVE_THE_CLUSTER_ALONE |= {"status", "dashboard", "preflight", "alerts", "entry", "jobs", "incident", "uptime", "why"}
LEAVE_THE_CLUSTER_ALONE |= {"explain", "logs", "changes", "check-journal", "replay", "url", "queries", "releases"}


@dataclass
class Nodes:
    """Only fra answers.  `holds` has each command, and whether it said that it has ended."""

    drills: DrillsRecord = field(default_factory=DrillsRecord)
    holds: list[tuple[str, bool]] = field(default_factory=list)
    renewed: threading.Event = field(default_factory=threading.Event)


@pytest.fixture
def nodes(toml: Path, monkeypatch: pytest.MonkeyPatch) -> Nodes:
    made, host = Nodes(), load_cluster_dir(toml).config.nodes["fra"].host

    async def ask(line: HttpsConnection, _: str, path: str, body: bytes, **__: object) -> tuple[int, bytes]:
        if line.host != host or path != HOLD_PATH:
            raise ConnectionRefusedError("refused")
        asked = json.loads(body)
        made.holds.append((asked["command"], asked["has_ended"]))
        if len(made.holds) > 1:
            made.renewed.set()
        return 202, codec.dump(DrillsAnswer(NOW, made.drills))

    monkeypatch.setattr(HttpsConnection, "request", ask)
    monkeypatch.setattr(hold_off_drills, "send_hold", send_hold)
    return made


def test_each_verb_that_acts_holds_drills_or_has_no_need_to() -> None:
    assert set(VERBS) - SEEN_BY_THE_GUARD - LEAVE_THE_CLUSTER_ALONE == set(HOLD_DRILLS)


@pytest.mark.slow
def test_a_command_holds_while_it_works_and_ends_its_hold_after_a_failure(
    nodes: Nodes, toml: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise RequestWrong(f"held: {nodes.holds}")

    monkeypatch.setattr("flightmode.cli.commands.config_certs_passwords._apply_config", fail)
    assert "held: []" in flightmode(capsys, "config", "apply", "--plan", "--config", toml).err
    ran = flightmode(capsys, "config", "apply", "--config", toml)
    assert "held: [('config apply', False)]" in ran.err
    assert nodes.holds[1:] == [("config apply", True)]


def test_a_list_of_the_variables_holds_no_drill(nodes: Nodes, toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    flightmode(capsys, "env", "list", "--config", toml)
    assert not nodes.holds


def test_a_hold_is_renewed_and_only_an_urgent_command_runs_beside_a_fault(
    nodes: Nodes, toml: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes.drills = replace(running(), request=DrillRequest("r1", (), "jo", NOW, NOW + 900))
    with pytest.raises(DrillInProgress), hold_drills(toml, "undo"):
        pytest.fail("the command ran")
    assert nodes.holds == [("undo", False), ("undo", True)]
    nodes.holds.clear()
    nodes.renewed.clear()
    monkeypatch.setattr(hold_off_drills, "RENEW_S", 0.01)
    with hold_drills(toml, "rollback", is_urgent=True):
        assert nodes.renewed.wait(30)
    for each in threading.enumerate():
        if each.name == "drill hold":
            each.join()
