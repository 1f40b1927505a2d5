"""Whoever can read a node's secrets, or give it orders, shows in `status`, `preflight` and the alerts."""

from pathlib import Path

import pytest

from flightmode.alert.status_signals import signals_from_status
from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.daemon.api import expected_reporters
from flightmode.health.customer_evidence import NO_EVIDENCE, CustomerEvidence, ExpectedReporters
from flightmode.health.preflight import run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.model.member import MemberRecord
from flightmode.model.status import Status
from flightmode.operations.clients.api import decode_status
from flightmode.operations.local.cluster_dir import load_cluster_dir
from tests.unit.provision.test_node_users import edit_proxy, toml
from tests.unit.views import NOW_S, WALL_S, member, seen, store, view

__all__ = ["toml"]

HOUR_S = 3600.0


def ask_witness(*members: MemberRecord, evidence: CustomerEvidence = NO_EVIDENCE) -> Status:
    """The witness has none of these secrets, and must still know."""
    about = view("wit", store=store(*map(seen, members)))
    return decode_status(Status, build_cluster_status(about, None, NOW_S, evidence).model_dump(mode="json"))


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
