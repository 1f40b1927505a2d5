"""The verbs that systemd starts."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from flightmode.pki import CertificateAuthority
from tests.unit.daemon.steward_setup import TEXT


@pytest.mark.slow
@pytest.mark.parametrize("command", ["agent --node ams", "agent --node wit", "proxy"])
def test_it_refuses_a_foreign_certificate(command: str, tmp_path: Path) -> None:
    CertificateAuthority.create("other").issue_node("ams", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    (tmp_path / "tls/ca.crt").write_bytes(CertificateAuthority.create("shop").pem)
    (toml := tmp_path / "flightmode.toml").write_text(TEXT.replace("10.0.0.", "127.0.0."))
    argv = [sys.executable, "-m", "flightmode.cli.main", *command.split(), "--config", str(toml)]
    env = os.environ | {"FLIGHTMODE_WRAP": "0"}
    ran = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=100, check=False)
    assert ran.returncode != 0
    assert "is not signed by" in ran.stderr
