"""Neither an old copy of the directory nor an application's machine leaves a certificate valid."""

import base64
import datetime
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import BundleMissing, DirectoryOutdated, HostUnfit
from flightmode.operations.credentials import renew_certificates as renewal
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.nodes.reinstall import begin_reinstall
from flightmode.operations.rollout.revoke_departed_apps import refuse_blank_apps, revoke_departed_apps
from flightmode.pki import CertificateAuthority
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.revocation import list_certified_apps, read_issued_certificates
from flightmode.provision.desired.desired_state import AUTHORITY
from flightmode.provision.facts.detect_missed_revocation import CERTIFICATE_ON_HOST
from flightmode.provision.plan import HostPlan
from flightmode.remote.port import RemoteCommandResult
from tests.unit.operations.fake_cluster import World
from tests.unit.operations.nodes.revocation_setup import list_files, read_revoked

APP = '\n[provision.apps.web]\nhost = "10.0.0.9"\n'


@pytest.mark.slow
async def test_a_copy_that_has_missed_a_renewal_replaces_no_node(toml: Path, tmp_path: Path) -> None:
    outdated = shutil.copytree(toml.parent, tmp_path / "copy") / toml.name
    issue_certificates(load_cluster_dir(toml))
    world, held = World(alive={"ams", "wit"}), list_files(toml, "ams")[CERTIFICATE_ON_HOST].content
    world.facts["ams"] = f"certificate {base64.b64encode(held).decode()}\n"
    with pytest.raises(DirectoryOutdated, match="missed a renewal"):
        await begin_reinstall(load_cluster_dir(outdated), "fra", world, force=False, wait_s=0.5, report=print)
    assert read_revoked(outdated, "ams") == set()
    (toml.parent / "nodes/ams/tls/node.crt").unlink()
    issue_certificates(load_cluster_dir(toml))
    await begin_reinstall(load_cluster_dir(toml), "fra", world, force=False, wait_s=0.5, report=print)


def test_a_certificate_of_an_older_release_or_ca_is_no_missed_renewal(toml: Path) -> None:
    issued, ours = read_issued_certificates(toml.parent, "ams"), CertificateAuthority.load(toml.parent / "ca")
    for each in (ours.issue_node("ams", (), 825), CertificateAuthority.create("lost").issue_node("ams", ())):
        assert not issued.has_missed(each.certificate)


def set_apps(toml: Path, apps: str) -> None:
    toml.write_text(toml.read_text().removesuffix(APP) + apps)


def read_app_serial(toml: Path) -> int:
    assert AUTHORITY in list_files(toml, "web")
    return read_certificate(toml.parent / "apps/web/tls/client.crt").serial_number


async def revoke(toml: Path, *, is_blank: bool, is_new: bool = False, is_restored: bool = False) -> bool:
    here, remote = load_cluster_dir(toml), AsyncMock()
    remote.run.return_value = RemoteCommandResult(int(is_blank), "", "")
    plans = [HostPlan(name, (), (), has_database=not is_new) for name in here.config.nodes]
    return await revoke_departed_apps(
        here, list_certified_apps(here.home), plans, {"web": remote}, print, is_restored=is_restored
    )


@pytest.mark.slow_but_first
@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_departed_application_machine_loses_all_its_certificates(toml: Path, is_removed: bool) -> None:
    set_apps(toml, APP)
    first = read_app_serial(toml)
    issue_certificates(load_cluster_dir(toml))
    old = {first, read_app_serial(toml)}
    assert not await revoke(toml, is_blank=False)
    assert not await revoke(toml, is_blank=True, is_new=True)
    if is_removed:
        set_apps(toml, "")
        shutil.rmtree(toml.parent / "apps")
    assert await revoke(toml, is_blank=not is_removed)
    assert not await revoke(toml, is_blank=False)
    set_apps(toml, APP)
    assert read_revoked(toml, "ams") == old
    assert read_app_serial(toml) not in old


async def test_a_blank_machine_gets_no_old_certificate_while_the_key_of_the_ca_is_away(toml: Path) -> None:
    set_apps(toml, APP)
    read_app_serial(toml)
    (toml.parent / "ca/ca.key").unlink()
    with pytest.raises(BundleMissing, match="web is a new machine"):
        await revoke(toml, is_blank=True)
    assert not await revoke(toml, is_blank=True, is_new=True, is_restored=True)


async def test_a_restored_cluster_revokes_only_a_blank_application_machine(toml: Path) -> None:
    set_apps(toml, APP)
    old = read_app_serial(toml)
    assert not await revoke(toml, is_blank=False, is_new=True, is_restored=True)
    assert await revoke(toml, is_blank=True, is_new=True, is_restored=True)
    assert read_revoked(toml, "ams") == {old}


async def test_an_upgrade_refuses_only_a_blank_application_machine(toml: Path) -> None:
    set_apps(toml, APP)
    remote = AsyncMock()
    remote.run.side_effect = [RemoteCommandResult(status, "", "") for status in (0, 1)]
    await refuse_blank_apps(load_cluster_dir(toml), {"web": remote})
    with pytest.raises(HostUnfit, match="web has no Flightmode"):
        await refuse_blank_apps(load_cluster_dir(toml), {"web": remote})


def test_a_copy_without_the_ca_notices_only_a_later_certificate(toml: Path) -> None:
    later = CertificateAuthority.load(toml.parent / "ca").issue_node("ams", ()).certificate
    shutil.rmtree(toml.parent / "ca")
    issued = read_issued_certificates(toml.parent, "ams")
    assert issued.has_missed(later)
    assert not issued.has_missed((toml.parent / "nodes/ams/tls/node.crt").read_bytes())
    tomorrow = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    assert not replace(issued, known_since=tomorrow).has_missed(later)


async def test_an_outdated_copy_gives_the_witness_no_certificate(toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rolling = AsyncMock()
    rolling.plan_machines.side_effect = rolling.update_all.side_effect = DirectoryOutdated("missed a renewal")
    monkeypatch.setattr(renewal, "config_only_rollout", lambda *_, **__: rolling)
    for look in ("_has_any_expired", "check_no_node_moved"):
        monkeypatch.setattr(renewal, look, AsyncMock(return_value=False))
    with pytest.raises(DirectoryOutdated):
        await renewal.renew_certificates(load_cluster_dir(toml), wait_s=0.5, report=print)
    rolling.update_all.assert_not_awaited()
