"""A shared user and an open renewal show in `status`, `preflight` and the alerts."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.alerts.rules.signals import signals_from_status
from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.daemon.agent import read_secrets_progress
from flightmode.daemon.api import expected_reporters
from flightmode.health.facts import NO_EVIDENCE, CustomerEvidence, ExpectedReporters
from flightmode.health.preflight import run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import decode_status
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki.password_change_log import RENEWAL_BEGINS, record_password_change
from tests.unit.provision.node_users_setup import edit_proxy, toml
from tests.unit.views import NOW_S, WALL_S, member, seen, store, view

__all__ = ["toml"]

HOUR_S = 3600.0


def ask_witness(*members: MemberRecord, evidence: CustomerEvidence = NO_EVIDENCE) -> Status:
    """The witness has none of these secrets, and must still know."""
    about = view("wit", store=store(*map(seen, members)))
    return decode_status(Status, encode_status(build_cluster_status(about, None, NOW_S, evidence)))


def list_no_go_remedies(status: Status) -> list[str]:
    answers = FlightApiAnswers(status, None, None, None, None)
    facts = build_flight_facts(answers, FlightExpectations({}, ()), WALL_S, WALL_S + HOUR_S)
    return [each.remedy for each in run_flight_checks(facts) if each.name == "cluster" and each.must_be_fixed]


@pytest.mark.parametrize(
    ("directory", "is_shared"), [("/run/flightmode/postgres", True), ("/run/flightmode-proxy", False)]
)
def test_a_proxy_with_the_agent_s_rights_is_a_no_go(toml: Path, directory: str, is_shared: bool) -> None:
    edit_proxy(toml, f'socket_dir = "{directory}"')
    shared = expected_reporters(load_cluster_dir(toml).config, WALL_S).shared_proxy
    status = ask_witness(evidence=CustomerEvidence(ExpectedReporters(shared_proxy=shared)))
    assert list_no_go_remedies(status) == ["flightmode explain FM637"] * is_shared
    steps = "set it to /run/flightmode-proxy, give your clients that path, and run `flightmode provision`"
    assert [each.cause.endswith(steps) for each in signals_from_status(status)] == [True] * is_shared


def publish_secrets(directory: Path) -> list[MemberRecord]:
    """Return the records of nodes that have this directory of secrets."""
    records = map(member, ("ams", "fra", "wit"))
    return [member(each.name, secrets=read_secrets_progress(each.kind, directory)) for each in records]


@pytest.mark.parametrize(
    ("changes", "remedy", "after_s"),
    [
        ((), "flightmode provision", 120.0),
        ((RENEWAL_BEGINS, "heartbeat"), "flightmode secrets renew", 4 * HOUR_S),
        ((RENEWAL_BEGINS, "heartbeat", "order-key", "app"), "flightmode provision", 120.0),
        ((RENEWAL_BEGINS, "order-key", RENEWAL_BEGINS), "flightmode secrets renew", 4 * HOUR_S),
        (("renewal",), "flightmode provision", 120.0),
    ],
)
def test_missed_heartbeats_are_put_down_to_an_open_renewal(
    tmp_path: Path, changes: tuple[str, ...], remedy: str, after_s: float
) -> None:
    for name in changes:
        record_password_change(tmp_path, name)
    ams, fra, wit = publish_secrets(tmp_path)
    status = ask_witness(replace(ams, warnings=("FM641: lowered",)), fra, replace(wit, warnings=("FM645: deaf",)))
    other, signal = signals_from_status(status)
    assert (other.code, signal.command, signal.after_s) == ("FM641", remedy, after_s)
    assert remedy in list_no_go_remedies(status)
