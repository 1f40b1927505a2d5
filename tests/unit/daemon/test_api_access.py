"""What flightmode.toml and the secrets make of the API's access rules, and of its clients."""

import re
from pathlib import Path

import pytest

from flightmode.alerts.rules.acks import LINK_PATH, verify_link
from flightmode.api.server.auth import CallerKind
from flightmode.config import parse_config
from flightmode.daemon.api import build_access_control
from flightmode.daemon.duties.alert_duties import build_ack_link_maker
from flightmode.health.flight_advice import advise_on_api_exposure
from flightmode.health.preflight import show_findings
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import create_missing_secrets
from flightmode.pki.metrics_token import derive_metrics_token
from tests.unit.commands import flightmode
from tests.unit.config.parsing_setup import GOOD


def test_a_file_may_ask_for_the_token_and_the_status_but_the_witness_is_no_owner(tmp_path: Path) -> None:
    access = build_access_control(parse_config(f"{GOOD}[api]\ntoken = true\npublic_status = true\n"), "token", tmp_path)
    assert (access.token, access.has_public_status) == ("token", True)
    assert [access.classify_certificate(name, "") for name in ("ams", "wit")] == [
        CallerKind.NODE,
        CallerKind.WITNESS,
    ]


def test_a_new_cluster_is_closed_and_prometheus_gets_a_token_of_its_own(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    toml = tmp_path / "cluster" / "flightmode.toml"
    assert flightmode(capsys, "init", toml.parent).status == 0
    access = build_access_control(load_cluster_dir(toml).config, "left over", toml.parent / "nodes/wit/secrets")
    assert (access.token, access.has_public_status) == (None, False)
    jobs = flightmode(capsys, "monitoring", "scrape", "--config", toml).out
    (path,) = map(Path, re.findall(r'credentials_file: "(.*)"', jobs))
    assert path.read_text().strip() == derive_metrics_token(str(access.node_secret))
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_node_without_the_token_makes_links_that_its_api_accepts(tmp_path: Path) -> None:
    create_missing_secrets(tmp_path / "secrets", ("heartbeat",))
    config = parse_config(GOOD + '[people.jo]\nname = "Jo"\n')
    url = build_ack_link_maker(config, "wit", tmp_path / "secrets")("alarm", "jo", 0.0)
    secret = build_access_control(config, None, tmp_path / "secrets").node_secret
    assert secret is not None
    assert verify_link(secret, url.partition(LINK_PATH)[2], 1.0) is not None


def test_preflight_only_advises_to_close_the_api() -> None:
    lines = show_findings(api=advise_on_api_exposure(has_token=True, is_public=True))
    assert [(each.go, each.advice) for each in lines] == [(True, True)] * 2
    assert not list(advise_on_api_exposure(has_token=False, is_public=False))
