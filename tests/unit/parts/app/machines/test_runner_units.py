"""What the runner of releases gets besides its units, which are in the golden files."""

from pathlib import Path

from flightmode.config import parse_config
from flightmode.model.app.app_report import RUNNER_REFUSES, RUNNER_TOKEN
from flightmode.parts.app.machines.provision.runner_units import add_runner_credentials
from flightmode.pki.passwords import HEARTBEAT_KEY
from flightmode.pki.private_files import write_private
from flightmode.pki.revoked_serials import REVOKED
from flightmode.pki.runner_token import derive_runner_token
from flightmode.provision.desired.desired_state import Ownership
from flightmode.provision.desired_with_parts import build_desired_host
from tests.unit.provision.golden import APP, bundle
from tests.unit.provision.plan_setup import TEXT


def test_a_machine_that_is_no_node_gets_the_revoked_certificates_and_a_token_for_root(tmp_path: Path) -> None:
    config = parse_config(TEXT + APP)
    (tmp_path / "secrets").mkdir()
    write_private(tmp_path / "secrets" / HEARTBEAT_KEY, "shared\n")
    (tmp_path / "secrets" / REVOKED).write_text("ff\n1a\n")
    host = build_desired_host(config, "web", add_runner_credentials(config, tmp_path, "web", bundle(TEXT + APP)))
    assert [file.content for file in host.files if file.path == RUNNER_REFUSES] == [b"1a\nff\n"]
    token = derive_runner_token("shared", "web").encode()
    holders = [(file.path, file.owned) for file in host.files if token in file.content]
    assert holders == [(RUNNER_TOKEN, Ownership(0o600, "root:root"))]
