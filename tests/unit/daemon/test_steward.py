"""The steward builds its duties from flightmode.toml, and loads only the parts that the cluster uses."""

import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.alerts.secret_names import addresses_secret_name
from flightmode.backups import base_backup
from flightmode.backups.pgbackrest.settings import required_secret_names
from flightmode.config import Config, parse_config
from flightmode.config.backup import BackupStorageKind
from flightmode.daemon.steward import build_duties
from flightmode.model.backups.deletion_protection_report import PROTECTION_DUTY
from flightmode.pki import CertificateAuthority, write_private
from flightmode.steward.duty import DutyPlacement
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.daemon.steward_setup import TEXT

LIST_MODULES = """
import pathlib, sys
import flightmode.cli.commands.daemons, flightmode.daemon.agent
from flightmode.config import parse_config
from flightmode.daemon.steward import build_duties
from simulator.memory.store import MemoryCluster, MemoryStore
build_duties(parse_config(sys.stdin.read(), base=pathlib.Path(sys.argv[1])), "ams", MemoryStore(MemoryCluster()))
print(*sys.modules)
"""


@pytest.fixture
def config(tmp_path: Path) -> Config:
    CertificateAuthority.create("shop").issue_node("wit", ["10.0.0.3"]).save(tmp_path / "tls", "node")
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "secrets" / addresses_secret_name("ada"), "ntfy://shop\n")
    return parse_config(TEXT, base=tmp_path)


def test_a_witness_has_the_duties_that_need_no_database(config: Config) -> None:
    duties = {each.name for each in build_duties(config, "wit", MemoryStore(MemoryCluster()))}
    assert {"alerts", "week", "websites", "dependencies", "readings"} <= duties


@pytest.mark.slow
def test_steward_and_agent_load_no_part_that_the_cluster_does_not_use(config: Config, tmp_path: Path) -> None:
    for name in required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    loaded = subprocess.check_output([sys.executable, "-c", LIST_MODULES, tmp_path], input=TEXT, text=True).split()
    assert "psycopg.conninfo" in loaded, "first aid must not wait for an import"
    parts = {each.split(".")[2] for each in loaded if each.startswith("flightmode.parts.")}
    assert parts == {"dashboard", "drills", "history", "queries", "staging"}, "every cluster has these"


@pytest.mark.slow
def test_keep_full_reaches_the_plan_of_the_backups(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    back_up = Mock()
    monkeypatch.setattr(base_backup, "BaseBackupDuty", back_up)
    build_duties(config, "ams", MemoryStore(MemoryCluster()))
    _, _, plan = back_up.call_args.args
    assert plan.keep_full == 9


@pytest.mark.slow
def test_the_leader_tries_the_storage_s_key(config: Config, tmp_path: Path) -> None:
    for name in required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    duties = build_duties(config, "ams", MemoryStore(MemoryCluster()))
    assert [each.where for each in duties if each.name == PROTECTION_DUTY] == [DutyPlacement.LEADER]
