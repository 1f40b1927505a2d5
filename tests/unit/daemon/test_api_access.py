"""What flightmode.toml and the secrets make of the API's access rules, and of its clients."""

import re
from pathlib import Path

import pytest

from flightmode.alert.links import PATH, opened
from flightmode.api.server.auth import Kind
from flightmode.config import parse
from flightmode.daemon.alert_duties import links_of
from flightmode.daemon.api import access_of
from flightmode.operations.local.cluster_dir import place
from flightmode.pki import make_secrets
from flightmode.pki.metrics_token import derive_metrics_token
from flightmode.preflight.flight_api import advise_on_api
from tests.unit.commands import flightmode
from tests.unit.config.test_parsing import GOOD


def test_an_older_file_keeps_the_token_and_the_status_but_the_witness_is_no_owner(
    tmp_path: Path,
) -> None:
    access = access_of(parse(GOOD), "token", tmp_path)
    assert (access.token, access.has_public_status) == ("token", True)
    assert [access.kind_of(name, "") for name in ("ams", "wit")] == [Kind.NODE, Kind.WITNESS]


def test_a_new_cluster_is_closed_and_prometheus_gets_a_token_of_its_own(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    toml = tmp_path / "cluster" / "flightmode.toml"
    assert flightmode(capsys, "init", toml.parent).status == 0
    access = access_of(place(toml).config, "left over", toml.parent / "nodes/wit/secrets")
    assert (access.token, access.has_public_status) == (None, False)
    jobs = flightmode(capsys, "monitoring", "scrape", "--config", toml).out
    (path,) = map(Path, re.findall(r'credentials_file: "(.*)"', jobs))
    assert path.read_text().strip() == derive_metrics_token(str(access.node_secret))
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_node_without_the_token_makes_links_that_its_api_accepts(tmp_path: Path) -> None:
    make_secrets(tmp_path / "secrets", ("heartbeat",))
    config = parse(GOOD + '[people.jo]\nname = "Jo"\n')
    url = links_of(config, "wit", tmp_path / "secrets")("alarm", "jo", 0.0)
    (secret,) = access_of(config, None, tmp_path / "secrets").link_secrets
    assert opened(secret, url.partition(PATH)[2], 1.0) is not None


def test_preflight_only_advises_to_close_the_api() -> None:
    lines = advise_on_api(has_token=True, is_public=True)
    assert [(each.go, each.advice) for each in lines] == [(True, True)] * 2
    assert not list(advise_on_api(has_token=False, is_public=False))
