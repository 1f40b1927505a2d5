"""The steward process gets its settings without importing the libraries that parse them."""

import json
import pickle
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.config import Config, etcd_endpoints, locations_of, parse_config
from flightmode.config.backup_storage_kinds import BackupStorageKind
from flightmode.config.derived.derived_values import api_url, client_hba_lines, postgres_parameters
from flightmode.config.plain_objects import to_plain_config
from flightmode.daemon.steward import build_duties
from flightmode.model.backups.deletion_protection_report import PROTECTION_DUTY
from flightmode.notify.secret_names import addresses_secret_name
from flightmode.pki import CertificateAuthority, write_private
from flightmode.repository import pgbackrest_settings as of_archive
from flightmode.repository.pgbackrest_settings import ArchiveConfig
from flightmode.steward.backups import base_backup
from flightmode.steward.duty import DutyPlacement
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.daemon.steward_setup import TEXT

MOST_MB = 64
BEGINS = """
import json, os, pickle, sys
from flightmode.daemon.skip_rich_import import hide_rich_module
config, node = pickle.load(sys.stdin.buffer)
with hide_rich_module():
    from flightmode.daemon.startup.json_logging import configure_json_logging
    from flightmode.daemon.steward import build_duties
configure_json_logging()
from simulator.memory.store import MemoryCluster, MemoryStore
duties = [duty.name for duty in build_duties(config, node, MemoryStore(MemoryCluster()))]
with open("/proc/self/statm") as file:
    mb = int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6
print(json.dumps({"duties": duties, "mb": mb, "modules": list(sys.modules)}))
"""
"""A script that starts like `flightmode.cli.steward`, and stops before the first read of etcd."""


@pytest.fixture
def config(tmp_path: Path) -> Config:
    CertificateAuthority.create("shop").issue_node("wit", ["10.0.0.3"]).save(tmp_path / "tls", "node")
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "secrets" / addresses_secret_name("ada"), "ntfy://shop\n")
    return parse_config(TEXT, base=tmp_path)


@pytest.mark.slow
def test_it_begins_with_all_duties_and_little_memory(config: Config) -> None:
    told = pickle.dumps((to_plain_config(config), "wit"))
    ran = subprocess.run([sys.executable, "-c", BEGINS], input=told, capture_output=True)
    assert (ran.returncode, ran.stderr) == (0, b"")
    found = json.loads(ran.stdout)
    assert {"alerts", "week", "websites", "dependencies", "readings"} <= set(found["duties"])
    heavy = {"apprise", "cryptography", "psycopg", "pydantic", "rich", "typer"}
    assert heavy & set(found["modules"]) == set(), "which nobody needs for months"
    assert "flightmode.postgres.restore" not in found["modules"], "a witness restores nothing"
    assert "flightmode.daemon.duties.database_duties" not in found["modules"]
    assert found["mb"] < MOST_MB


def test_steward_and_agent_load_no_part_that_the_cluster_does_not_use(config: Config, tmp_path: Path) -> None:
    for name in of_archive.required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    told = pickle.dumps((to_plain_config(config), "ams"))
    agent = "import flightmode.cli.commands.daemons, flightmode.config.schema, flightmode.daemon.agent\n"
    ran = subprocess.run([sys.executable, "-c", agent + BEGINS], input=told, capture_output=True)
    assert (ran.returncode, ran.stderr) == (0, b"")
    parts = {each.split(".")[2] for each in json.loads(ran.stdout)["modules"] if each.startswith("flightmode.parts.")}
    assert parts == {"dashboard", "drills", "history", "staging"}, "every cluster has these"


@pytest.mark.slow
def test_a_database_node_s_steward_has_psycopg_from_its_start(config: Config, tmp_path: Path) -> None:
    for name in of_archive.required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    told = pickle.dumps((to_plain_config(config), "ams"))
    ran = subprocess.run([sys.executable, "-c", BEGINS], input=told, capture_output=True, check=True)
    assert "psycopg.conninfo" in json.loads(ran.stdout)["modules"]


def test_keep_full_reaches_the_plan_of_the_backups(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in of_archive.required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    back_up = Mock()
    monkeypatch.setattr(base_backup, "BaseBackupDuty", back_up)
    build_duties(to_plain_config(config), "ams", MemoryStore(MemoryCluster()))
    _, _, plan = back_up.call_args.args
    assert plan.keep_full == 9


def test_the_leader_tries_the_storage_s_key(config: Config, tmp_path: Path) -> None:
    for name in of_archive.required_secret_names(BackupStorageKind.S3):
        write_private(tmp_path / "secrets" / name, "x\n")
    duties = build_duties(to_plain_config(config), "ams", MemoryStore(MemoryCluster()))
    assert [each.where for each in duties if each.name == PROTECTION_DUTY] == [DutyPlacement.LEADER]


def test_what_is_made_of_plain_settings_is_the_same(config: Config) -> None:
    told: Config = pickle.loads(pickle.dumps(to_plain_config(config)))
    for made_of in (etcd_endpoints, client_hba_lines, postgres_parameters):
        assert made_of(told) == made_of(config)
    for node in config.nodes:
        assert locations_of(told, node) == locations_of(config, node)
        assert api_url(told, node) == api_url(config, node)
    assert told.nodes["wit"].kind is config.nodes["wit"].kind
    assert _conf(told) == _conf(config)


def _conf(config: Config) -> dict[str, str]:
    """Return pgBackRest's variables for these settings."""
    room = Path("/room")
    secrets = dict.fromkeys(of_archive.required_secret_names(BackupStorageKind.S3), "x")
    where = (room, room, room, room, 5432, 1, 1)
    return of_archive.build_environment(ArchiveConfig("shop", config.backup, secrets, *where))
