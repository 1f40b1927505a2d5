"""A restore gives no machine a lost key, and `--plan` leaves the cluster's directory as it is."""

import asyncio
import base64
import json
import re
import shutil
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.errors import BundleMissing, DirectoryOutdated, FileUnsafe
from flightmode.operations import upgrade_release_or_os
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.operations.local.draft_directory import open_draft
from flightmode.operations.local.progress_events import Caution
from flightmode.operations.local.unfinished_node_replacements import list_left_secrets_records
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.nodes.uninstall_cluster import destroy_cluster
from flightmode.operations.rollout import apply_config, provision, rolling_update
from flightmode.pki import CertificateAuthority, server_context, write_private
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.revocation import revoke_node_certificates
from flightmode.process import durable_write
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.commands.rename_together import FINISH_RENAMES
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.plan import HostPlan
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint
from flightmode.remote.port import RemoteCommandResult
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, Machine, World
from tests.unit.operations.nodes.revocation_setup import SERIALS, list_files, read_revoked, read_serial

NODES = ("ams", "fra", "wit")
PARTS = """
[provision.apps.web]
host = "10.0.0.9"
[cache]
memory_mb = 16
[app]
command = "gunicorn shop"
secrets_file = "../.env"
[entry]
domains = ["shop.example.com"]
machines = ["ams", "web"]
addresses = { ams = ["203.0.113.1"], web = ["203.0.113.9"] }
"""


class Hosts:
    """The machines as `provision` sees them, up to its first step."""

    def __init__(self) -> None:
        self.installed = set[str]()
        self.planned = list[DesiredHost]()

    async def plan(self, _: object, hosts: list[DesiredHost], *__: object, **___: object) -> list[HostPlan]:
        self.planned = hosts
        return [HostPlan(each.name, (), (), has_database=each.name in self.installed - {"wit"}) for each in hosts]


@pytest.fixture
def hosts(toml: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    found = Hosts()

    async def run(machine: Machine, *_: object) -> RemoteCommandResult:
        return RemoteCommandResult(int(machine.host.name not in found.installed), "", "")

    toml.write_text(toml.read_text() + PARTS)
    write_private(toml.parent.parent / ".env", "TOKEN=1\n")
    write_private(toml.parent / "secrets/backup-passphrase", "words")
    for look in (
        "check_no_node_moved",
        "check_ports",
        "take_over_old_witness",
        "is_directory_current",
        "plan_databases",
    ):
        monkeypatch.setattr(provision, look, AsyncMock(return_value=()))
    monkeypatch.setattr(Machine, "run", run)
    monkeypatch.setattr(provision, "preview_witness_takeover", AsyncMock(return_value=None))
    monkeypatch.setattr(provision, "connect_to_hosts", World().connect_to_hosts)
    monkeypatch.setattr(provision, "build_release", Mock())
    monkeypatch.setattr(provision, "plan_all_hosts", found.plan)
    monkeypatch.setattr(provision, "plan_locales", AsyncMock(side_effect=lambda _, plans, *__: plans))
    monkeypatch.setattr(provision, "add_restore_to_plans", Mock(side_effect=Cut))
    return found


async def restore(toml: Path, *only: str, backup: BackupStartPoint | None = None) -> str:
    here, report = load_cluster_dir(toml), Mock()
    backup = backup or BackupStartPoint(None, is_production_gone=True)
    with pytest.raises(Cut):
        await provision.provision(
            here, only or here.machines, backup=backup, during_flight=False, wait_s=1, report=report
        )
    return str(report.mock_calls)


def load_hosts(toml: Path) -> list[DesiredHost]:
    here = load_cluster_dir(toml)
    return [load_desired_host(here, name) for name in here.machines]


def list_keys(hosts: list[DesiredHost]) -> set[bytes]:
    return {file.content for each in hosts for file in each.files if b"PRIVATE KEY" in file.content}


def read_tree(toml: Path) -> dict[Path, bytes | bool]:
    return {each: each.is_file() and each.read_bytes() for each in toml.parent.rglob("*")}


async def test_new_machines_get_no_key_of_the_lost_ones(toml: Path, hosts: Hosts) -> None:
    keys = list_keys(load_hosts(toml))
    of_entry = read_certificate(toml.parent / "entries/ams/tls/client.crt").serial_number
    old = {of_entry, *(read_serial(toml, name) for name in NODES)}
    await restore(toml)
    assert len(keys & list_keys(hosts.planned)) == 0
    assert old <= (revoked := read_revoked(toml, "wit"))
    assert not revoked & {read_certificate(each).serial_number for each in toml.parent.glob("*/*/tls/*.crt")}
    assert of_entry in json.loads(list_files(toml, "web")["/etc/flightmode/entry/settings.json"].content)["revoked"]
    assert [each.stem for each in list_left_secrets_records(toml)] == ["ams", "fra", "web", "wit"]
    hosts.installed, keys = {"ams"}, list_keys(hosts.planned[:1])
    await restore(toml)
    assert list_keys(hosts.planned[:1]) == keys
    assert read_serial(toml, "ams") not in read_revoked(toml, "wit")


@pytest.mark.slow
async def test_a_skipped_node_keeps_its_certificate_while_a_database_runs(toml: Path, hosts: Hosts) -> None:
    hosts.installed, kept = {"ams"}, {read_serial(toml, "ams"), read_serial(toml, "wit")}
    await restore(toml, "ams", "fra")
    assert not kept & read_revoked(toml, "ams")


def rename_fra(toml: Path) -> None:
    toml.write_text(toml.read_text().replace("[nodes.fra]", "[nodes.par]"))
    shutil.rmtree(toml.parent / "nodes/fra")
    issue_certificates(load_cluster_dir(toml))


async def test_a_renamed_or_skipped_node_is_revoked_too(toml: Path, hosts: Hosts) -> None:
    old = {read_serial(toml, name) for name in NODES}
    rename_fra(toml)
    hosts.installed = {"wit"}
    await restore(toml, "wit")
    assert read_revoked(toml, "ams") == set()
    await restore(toml, "ams")
    assert old <= read_revoked(toml, "ams")


@pytest.mark.slow
@pytest.mark.usefixtures("hosts")
async def test_a_restore_does_not_wait_for_the_key_of_the_ca(toml: Path) -> None:
    load_hosts(toml)
    (toml.parent / "ca/ca.key").unlink()
    assert "certificates of ams, fra, wit stay valid" in await restore(toml)
    assert list_left_secrets_records(toml)


@pytest.mark.slow_but_first
@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize("from_backup", [False, True])
async def test_the_plan_of_provision_changes_no_file(toml: Path, from_backup: bool) -> None:
    if from_backup:
        load_hosts(toml)
    here, before, report = load_cluster_dir(toml), read_tree(toml), Mock()
    backup = BackupStartPoint(None, is_production_gone=True) if from_backup else None
    await provision.preview_plans(here, here.machines, report, backup=backup)
    assert read_tree(toml) == before
    assert ("revokes" in str(report.mock_calls)) == from_backup


@pytest.mark.slow
@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize("verb", ["config apply", "upgrade", "upgrade --system"])
def test_the_plan_of_a_rolling_change_changes_no_file(
    toml: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], verb: str
) -> None:
    for module in (rolling_update, upgrade_release_or_os):
        monkeypatch.setattr(module, "find_primary", AsyncMock(return_value="ams"))
        monkeypatch.setattr(module, "check_no_node_moved", AsyncMock())
        monkeypatch.setattr(module, "connect_to_hosts", World(away={"web"}).connect_to_hosts)
    monkeypatch.setattr(upgrade_release_or_os, "build_release", Mock())
    before = read_tree(toml)
    assert "does not answer" in flightmode(capsys, *verb.split(), "--plan", "--config", toml).err
    assert read_tree(toml) == before


@pytest.mark.slow
@pytest.mark.usefixtures("hosts")
def test_a_draft_plans_the_same_files_pins_host_keys_and_names_real_paths(toml: Path) -> None:
    load_hosts(toml)  # This issues the missing certificates.
    real, report, secret = load_hosts(toml), Mock(), toml.parent / "secrets/cache"
    with open_draft(load_cluster_dir(toml), report) as (draft, say):
        assert [load_desired_host(draft, each.name) for each in real] == real
        durable_write.append_text(draft.home / "known_hosts", "key\n")
        say(Caution(str(draft.path)))
    report.assert_called_once_with(Caution(str(toml)))
    assert (toml.parent / "known_hosts").read_text().endswith("key\n")
    secret.chmod(0o644)
    with pytest.raises(FileUnsafe) as caught, open_draft(load_cluster_dir(toml), report) as (draft, _):
        load_desired_host(draft, "ams")
    assert caught.value.message.startswith(str(secret))
    assert caught.value.hint_text == f"chmod 600 {secret}"
    assert not draft.home.exists()


async def test_a_copy_without_the_ca_does_not_open_etcd_to_revoked_certificates(toml: Path) -> None:
    revoke_node_certificates(toml.parent, "fra", new_host="10.0.0.2")
    here, world = load_cluster_dir(toml), World()
    world.facts["wit"] = f"revoked {base64.b64encode(list_files(toml, 'wit')[SERIALS].content).decode()}\n"

    async def plan() -> None:
        host = load_desired_host(here, "wit")
        await plan_all_hosts(here.config, [host], {"wit": Machine(world, host)}, None)

    (toml.parent / "ca/ca.key").unlink()
    await plan()
    shutil.rmtree(toml.parent / "ca")
    with pytest.raises(BundleMissing, match="would accept revoked"):
        await plan()


@pytest.mark.slow
async def test_a_later_run_for_the_standby_leaves_the_restored_node_its_certificate(toml: Path, hosts: Hosts) -> None:
    await restore(toml, "ams")
    hosts.installed, kept = {"ams"}, read_serial(toml, "ams")
    await restore(toml, "fra")
    assert kept not in read_revoked(toml, "fra")


@pytest.mark.slow_but_first
@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize("answers", ["production", "revoked", "stranger"])
async def test_a_restore_revokes_nothing_while_production_answers(toml: Path, tmp_path: Path, answers: str) -> None:
    load_hosts(toml)
    tls = shutil.copytree(toml.parent / "nodes/fra/tls", tmp_path / "running")
    if answers == "stranger":
        CertificateAuthority.create("other").issue_node("fra", ()).save(tls, "node")
    if answers == "revoked":
        revoke_node_certificates(toml.parent, "fra", new_host="10.0.0.2")
    context, old = server_context(tls, client_required=False), read_serial(toml, "ams")
    async with await asyncio.start_server(lambda _, link: link.close(), "127.0.0.1", 0, ssl=context) as api:
        port = api.sockets[0].getsockname()[1]
        write_private(toml, re.sub(r"(?m)^\[nodes\.\w+\]$", rf"\g<0>\napi_port = {port}", read_config_text(toml)))
        assert {each.api_port for each in load_cluster_dir(toml).config.nodes.values()} == {port}
        (toml.parent / "known_hosts").write_text("[127.0.0.1]:2222 ssh-ed25519 AAAA\n\n")
        assert "secrets renew" in await restore(toml)
    revoked = read_revoked(toml, "ams")
    assert (not revoked) if answers == "production" else old in revoked
    assert list_left_secrets_records(toml)


@pytest.mark.slow
async def test_a_machine_that_destroy_leaves_out_is_recorded(toml: Path) -> None:
    report = Mock()
    await destroy_cluster(load_cluster_dir(toml), World(), without=["fra"], report=report)
    assert [each.stem for each in list_left_secrets_records(toml)] == ["fra"]
    assert "secrets renew" in str(report.mock_calls)


@pytest.mark.slow
async def test_an_application_that_config_apply_removes_is_recorded(
    toml: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    without = read_config_text(toml)
    write_private(toml, f'{without}\n[provision.apps.web]\nhost = "10.0.0.9"\n')
    load_hosts(toml)
    write_private(toml, without)
    monkeypatch.setattr(apply_config, "config_only_rollout", Mock(return_value=AsyncMock(order_machines=Mock())))
    monkeypatch.setattr(apply_config, "DatabaseCreator", Mock(side_effect=Cut))
    with pytest.raises(Cut):
        await apply_config.apply_settings(load_cluster_dir(toml), wait_s=1, report=print)
    assert [each.stem for each in list_left_secrets_records(toml)] == ["web"]
    assert read_revoked(toml, "ams")


async def test_the_witness_alone_shows_a_missed_renewal(toml: Path) -> None:
    later = CertificateAuthority.load(toml.parent / "ca").issue_node("wit", ()).certificate
    here, world = load_cluster_dir(toml), World()
    world.facts["wit"] = f"certificate {base64.b64encode(later).decode()}\n"
    host = load_desired_host(here, "wit")
    with pytest.raises(DirectoryOutdated, match="missed a renewal"):
        await plan_all_hosts(here.config, [host], {"wit": Machine(world, host)}, None)


@pytest.mark.usefixtures("hosts")
async def test_silence_alone_revokes_nothing(toml: Path) -> None:
    rename_fra(toml)
    keys = list_keys(load_hosts(toml))
    said = await restore(toml, backup=BackupStartPoint(None))
    assert not read_revoked(toml, "ams")
    assert list_keys(load_hosts(toml)) == keys
    assert "secrets renew" in said
    assert {each.stem for each in list_left_secrets_records(toml)} >= {*NODES, "web"}


@pytest.mark.slow
@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize("options", [(), ("--run-jobs",), ("--take-web-traffic",)])
def test_either_option_says_that_production_is_gone(
    toml: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], options: tuple[str, ...]
) -> None:
    monkeypatch.setattr("flightmode.cli.commands.provision.require_backups_configured", Mock())
    ran = flightmode(capsys, "provision", "--from-backup", "--plan", *options, "--config", toml)
    assert ("revokes the earlier" if options else "no certificate is revoked") in " ".join((ran.out + ran.err).split())


@pytest.mark.slow
@pytest.mark.usefixtures("hosts")
async def test_only_a_real_run_finishes_renames_on_a_host(toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(provision, "plan_all_hosts", plan_all_hosts)
    monkeypatch.setattr(Machine, "run", run := AsyncMock(side_effect=Cut))
    with pytest.raises(Cut):
        await provision.preview_plans(load_cluster_dir(toml), ["ams"], Mock())
    looks = run.call_args.args[0]
    assert FINISH_RENAMES not in looks
    await restore(toml, "ams")
    assert run.call_args.args[0].splitlines()[0] == FINISH_RENAMES
