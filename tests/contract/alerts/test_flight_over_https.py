"""`flightmode preflight`, `fly`, `land` and the alerts in `status`, against three nodes' APIs."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.alerts.rules.book import Alert, AlertBook, apply_signals
from flightmode.alerts.rules.signals import STOPPED, AlertLevel, AlertSignal
from flightmode.errors import RequestWrong, StoreUnknown
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.rollout.provision import execute_plans
from flightmode.pki import CertificateAuthority
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.store import codec, keys
from flightmode.store.alert_requests import ALERTS_DUTY, FLIGHT_REQUEST, SENDER_ALIVE_FILE, OwnerFlight
from flightmode.store.port import Put
from tests.contract.cli_over_https_setup import Nodes, Shell
from tests.unit.alerts.rules.watch import ERRORS, Watch
from tests.unit.commands import flightmode as run_command
from tests.unit.views import STATE, WALL_S


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with Nodes(tmp_path) as running:
        yield running


def takes_off(nodes: Nodes) -> None:
    flight = OwnerFlight(WALL_S, WALL_S + 3600, "operator")
    nodes.write(Put(keys.duty_request("main", FLIGHT_REQUEST), codec.dump(flight)))


RISKY = pytest.mark.parametrize(
    "words",
    [
        ["upgrade"],
        ["config", "apply"],
        ["move", "--to", "elsewhere.toml"],
        ["node", "add", "ber=192.0.2.4"],
        ["node", "remove", "fra", "--witness", "ber=192.0.2.4"],
        ["node", "replace", "fra"],
    ],
    ids=" ".join,
)


@pytest.mark.slow_but_first
@RISKY
def test_nothing_risky_begins_while_the_owner_flies(
    nodes: Nodes, capsys: pytest.CaptureFixture[str], words: list[str]
) -> None:
    takes_off(nodes)
    ran = run_command(capsys, *words, "--config", nodes.toml)
    assert ran.status != 0
    assert "operator is flying, so nobody could help" in ran.err
    assert "--during-flight" in ran.err


# ------------------------------------------------------------------------- etcd is silent


def add_owner(nodes: Nodes) -> None:
    nodes.toml.write_text(f'{nodes.toml.read_text()}\n[people.owner]\nname = "Jo"\n')


def silence_etcd(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_answer(_: str) -> None:
        raise StoreUnknown("etcd did not answer")

    monkeypatch.setattr(nodes.memory, "snapshot", no_answer)


@pytest.mark.slow_but_first
@RISKY
def test_nothing_risky_begins_while_nobody_can_say_whether_the_owner_flies(
    nodes: Nodes,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    words: list[str],
) -> None:
    """A repair is one more flag away, and the message names it."""
    add_owner(nodes)
    silence_etcd(nodes, monkeypatch)
    ran = run_command(capsys, *words, "--config", nodes.toml)
    assert ran.status != 0
    assert "can't check whether the owner is flying" in ran.err
    assert "To repair the cluster anyway, add --during-flight" in ran.err
    assert "etcd did not answer" in ran.err


# ------------------------------------------------------------------------- provision

TO_DO = HostPlan("ams", (), (ProvisionStep("write a file", "true"),), has_database=True)
NOTHING = HostPlan("fra", (), (), has_database=True)
BARE = HostPlan("ams", (), (ProvisionStep("install etcd", "true"),))


def brought(nodes: Nodes, *plans: HostPlan, during_flight: bool = False) -> list[str]:
    """Run `provision` with these plans, and return the steps that it began."""
    begun: list[str] = []

    async def does(some: Sequence[HostPlan]) -> None:
        begun.extend(step.title for each in some for step in each.steps)

    here = load_cluster_dir(nodes.toml)
    asyncio.run(execute_plans(here, plans, does, lambda _: None, during_flight=during_flight, wait_s=1.0))
    return begun


@pytest.mark.slow
def test_a_provision_that_changes_something_waits_for_the_landing(nodes: Nodes) -> None:
    takes_off(nodes)
    with pytest.raises(RequestWrong, match="operator is flying"):
        brought(nodes, TO_DO, NOTHING)
    assert brought(nodes, NOTHING) == []
    assert brought(nodes, TO_DO, during_flight=True) == ["write a file"]


@pytest.mark.slow
def test_a_provision_begins_while_nobody_flies(nodes: Nodes) -> None:
    add_owner(nodes)
    assert brought(nodes, TO_DO) == ["write a file"]


@pytest.mark.slow
def test_a_first_provision_is_not_asked_about_a_flight_that_nobody_can_know_of(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    silence_etcd(nodes, monkeypatch)
    assert brought(nodes, TO_DO) == ["write a file"], "nobody gets alerts of this cluster"
    add_owner(nodes)
    assert brought(nodes, BARE) == ["install etcd"]
    with pytest.raises(RequestWrong, match="can't check whether the owner is flying"):
        brought(nodes, BARE, TO_DO)


# ------------------------------------------------------------------------- the landing


@pytest.mark.slow
def test_a_landing_without_a_report_can_be_typed_again(
    nodes: Nodes, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The report includes an outage that ended before the flight, and came back during it."""
    outage = AlertSignal("FM652", "", AlertLevel.ALARM, STOPPED, "Nobody serves.", "x")
    book = AlertBook((Alert("A1", outage, WALL_S - 900, WALL_S + 60, WALL_S + 120, count=2),))
    nodes.write(
        Put(
            keys.duty_request("main", FLIGHT_REQUEST),
            codec.dump(OwnerFlight(WALL_S, WALL_S + 3600, "operator")),
        ),
        Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(book)),
    )
    with monkeypatch.context() as patch:
        patch.setattr("flightmode.api.routes.audit_log.read_audit_entries", _no_answer)
        assert run_command(capsys, "land", "--config", nodes.toml).status != 0
    ran = run_command(capsys, "land", "--config", nodes.toml)
    assert ran.status == 0, ran.err
    assert "could not save anything for 60.0 s" in ran.out


@pytest.mark.slow
def test_land_and_alerts_speak_of_an_outage_that_has_just_ended_in_the_past(
    nodes: Nodes, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its alert is still waiting to be cleared.  Since then, no steward has looked."""
    monkeypatch.setenv("FLIGHTMODE_WRAP", "1")
    monkeypatch.setenv("COLUMNS", "80")
    watch = Watch(now_s=WALL_S - 900)
    watch.sees("hurt", replace(ERRORS, what="statements fail " * 14), for_s=120)
    watch.sees("served", for_s=10)
    nodes.write(
        Put(
            keys.duty_request("main", FLIGHT_REQUEST),
            codec.dump(OwnerFlight(WALL_S - 900, WALL_S, "operator")),
        ),
        Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(watch.book)),
    )
    for verb in ("alerts", "land"):
        shown = run_command(capsys, verb, "--config", nodes.toml).out
        assert "Your customers got errors or had to wait for 119 s." in " ".join(shown.split())
        assert "still open" not in shown
        assert max(map(len, shown.splitlines())) <= 80
    assert "your customers got errors or had to wait for 2 min in total" in shown
    assert "it is unknown whether your customers were served" in shown


@pytest.mark.slow
def test_land_does_not_say_that_customers_noticed_nothing_if_nobody_looked(
    nodes: Nodes, capsys: pytest.CaptureFixture[str]
) -> None:
    flight = OwnerFlight(WALL_S - 900, WALL_S, "operator")
    nodes.write(Put(keys.duty_request("main", FLIGHT_REQUEST), codec.dump(flight)))
    shown = " ".join(run_command(capsys, "land", "--config", nodes.toml).out.split())
    assert "it is unknown whether your customers were served: without [people]" in shown
    assert "noticed nothing" not in shown


@pytest.mark.slow
def test_land_does_not_call_all_well_below_an_open_alert(nodes: Nodes, capsys: pytest.CaptureFixture[str]) -> None:
    filling = AlertSignal("FM971", "fra", AlertLevel.WARNING, "", "The disk of fra fills up.", "x")
    nodes.write(
        Put(
            keys.duty_request("main", FLIGHT_REQUEST),
            codec.dump(OwnerFlight(WALL_S - 900, WALL_S, "operator")),
        ),
        Put(
            keys.duty_report("main", ALERTS_DUTY),
            codec.dump(apply_signals(AlertBook(), (filling,), WALL_S)),
        ),
    )
    shown = " ".join(run_command(capsys, "land", "--config", nodes.toml).out.split())
    assert "now: your customers are served, but an alert is still open" in shown


@pytest.mark.slow
def test_an_alert_book_that_no_steward_keeps_up_is_no_proof_of_calm(
    nodes: Nodes, capsys: pytest.CaptureFixture[str]
) -> None:
    for ago_s, is_calm in ((10, True), (300, False)):
        watch = Watch(now_s=WALL_S - ago_s)
        watch.sees("served", for_s=2)
        nodes.write(Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(watch.book)))
        nodes.see(state=STATE)
        ran = run_command(capsys, "preflight", "--json", "--config", nodes.toml)
        assert [each["go"] for each in ran.json["checks"] if each["name"] == "calm"] == [is_calm]


async def _no_answer(*_: object) -> None:
    raise StoreUnknown("etcd did not answer")


@pytest.mark.slow
def test_the_certificate_of_a_proxy_has_to_last_beyond_the_landing(
    nodes: Nodes, capsys: pytest.CaptureFixture[str]
) -> None:
    home = nodes.toml.parent
    CertificateAuthority.create("apps").issue_client("web", days=3).save(home / "apps" / "web" / "tls", "client")
    nodes.toml.write_text(f'{nodes.toml.read_text()}\n[provision.apps.web]\nhost = "192.0.2.9"\n')
    for until, lasts in (("2 days", True), ("5 days", False)):
        ran = run_command(capsys, "preflight", "--until", until, "--json", "--config", nodes.toml)
        assert [each["go"] for each in ran.json["checks"] if "web's proxy expires in" in each["evidence"]] == [lasts]


@pytest.mark.slow
def test_status_names_the_stewards_that_could_call_nobody(nodes: Nodes, capsys: pytest.CaptureFixture[str]) -> None:
    shell = Shell(nodes, capsys)
    assert "mute" not in shell("status", "--json").json, "without people nobody is called"
    nodes.toml.write_text(f"{nodes.toml.read_text()}\n[people.jo]\n")
    for name in ("ams", "fra"):
        (nodes.directory / name / SENDER_ALIVE_FILE).touch()
    ran = shell("status")
    assert (ran.status, "the steward of wit could not alert anyone" in ran.out) == (0, True)
    ran = shell("status", "--strict", "--json")
    assert (ran.status, ran.json["mute"]) == (1, ["wit"])
    (nodes.directory / "wit" / SENDER_ALIVE_FILE).touch()
    nodes.see(state=STATE)
    assert shell("status", "--strict").status == 0


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("cleared_wall_s", "status"), [(None, 1), (WALL_S + 60, 0)])
def test_an_alarm_that_is_resolved_does_not_fail_the_list_of_all_alerts(
    nodes: Nodes, capsys: pytest.CaptureFixture[str], cleared_wall_s: float | None, status: int
) -> None:
    signal = AlertSignal("FM652", "", AlertLevel.ALARM, "Nothing can be saved.", "why", "flightmode why")
    alert = replace(apply_signals(AlertBook(), (signal,), WALL_S).alerts[0], cleared_wall_s=cleared_wall_s)
    nodes.write(Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(AlertBook(alerts=(alert,)))))
    ran = Shell(nodes, capsys)("alerts", "--all", "--json")
    assert ([each["id"] for each in ran.json["alerts"]], ran.status) == (["A1"], status)
