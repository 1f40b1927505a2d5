"""A replacement revokes each certificate that the node's old disk may have."""

import base64
import shutil
from pathlib import Path

import pytest
from cryptography import x509

from flightmode.errors import BundleMissing, DirectoryOutdated, FileMissing, RequestWrong
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import News
from flightmode.operations.local.unfinished_node_replacements import record_left_secrets, reinstall_record_path
from flightmode.operations.nodes.reinstall import begin_reinstall, load_desired_host
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.operations.rollout.trust_new_ca import with_ca_files_only
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.postgres_and_proxy_certificates import read_service_certificates
from flightmode.pki.revocation import revoke_at_etcd
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.desired.desired_state import ETCD, UNITS
from flightmode.provision.facts_with_parts import render_facts_script
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, Machine, World
from tests.unit.operations.nodes.replace_setup import by, exchanging
from tests.unit.operations.nodes.revocation_setup import LIST, SERIALS, list_files, read_revoked, read_serial


def read_proxy_serial(toml: Path, name: str) -> int:
    pem = read_service_certificates(toml.parent, name)["client.crt"]
    return x509.load_pem_x509_certificate(pem).serial_number


async def reinstall(toml: Path, name: str) -> list[News]:
    news, world = list[News](), World(alive={"ams", "wit"})
    await begin_reinstall(load_cluster_dir(toml), name, world, force=False, wait_s=0.5, report=news.append)
    return news


@pytest.mark.slow
async def test_a_reinstall_revokes_also_the_certificate_from_before_a_renewal(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    on_old_disk = read_serial(toml, "fra")
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    never_installed = {read_serial(toml, "fra"), read_proxy_serial(toml, "fra")}
    await reinstall(toml, "fra")
    for name in ("ams", "fra", "wit"):
        assert read_revoked(toml, name) == {on_old_disk, *never_installed}
    assert read_serial(toml, "fra") not in read_revoked(toml, "ams")


@pytest.mark.slow
async def test_a_revocation_restarts_nothing_on_the_nodes_that_hold_the_quorum(toml: Path) -> None:
    before = list_files(toml, "ams")
    await reinstall(toml, "fra")
    changed = {path: each.restarts for path, each in list_files(toml, "ams").items() if before.get(path) != each}
    assert changed == {LIST: (), SERIALS: ()}


async def test_a_node_that_another_replaces_is_revoked_before_the_last_provision(toml: Path) -> None:
    world, old = World(), {read_serial(toml, "ams"), read_proxy_serial(toml, "ams")}
    world.cut_at("provision par fra wit")
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert read_revoked(toml, "fra") == old
    incoming, of_proxy = read_serial(toml, "par"), read_proxy_serial(toml, "par")
    await NodeReplacer(toml, wait_s=0.5, report=print, access=world).reinstall("par", force=False)
    assert read_revoked(toml, "fra") == {*old, incoming, of_proxy}
    assert read_serial(toml, "par") != incoming


async def test_a_reinstall_without_the_key_of_the_ca_is_refused_before_any_change(toml: Path) -> None:
    for name in load_cluster_dir(toml).machines:
        list_files(toml, name)
    (toml.parent / "ca" / "ca.key").unlink()
    world = World(alive={"ams", "wit"})
    with pytest.raises(BundleMissing, match=r"old disk of fra needs .*ca\.key"):
        await begin_reinstall(load_cluster_dir(toml), "fra", world, force=False, wait_s=0.5, report=print)
    assert world.told == []
    assert not reinstall_record_path(toml, "fra").exists()


async def test_a_reinstall_revokes_also_the_certificate_from_before_certs_renew(toml: Path) -> None:
    on_old_disk = read_serial(toml, "fra")
    issue_certificates(load_cluster_dir(toml))
    await reinstall(toml, "fra")
    assert on_old_disk in read_revoked(toml, "ams")


async def test_the_list_keeps_what_was_revoked_at_etcd_only(toml: Path) -> None:
    expected = {read_serial(toml, name) for name in ("ams", "fra", "wit")} | {read_proxy_serial(toml, "fra")}
    for name in ("ams", "wit"):
        revoke_at_etcd(toml.parent, name, read_certificate(toml.parent / "nodes" / name / "tls" / "node.crt"))
    await reinstall(toml, "fra")
    assert {each.serial_number for each in x509.load_der_x509_crl(list_files(toml, "ams")[LIST].content)} == expected


@pytest.mark.parametrize("adds_ca", [False, True])
def test_a_node_gets_the_list_before_the_unit_that_needs_it(toml: Path, adds_ca: bool) -> None:
    host = load_desired_host(load_cluster_dir(toml), "ams")
    files = {
        each.path: each.content.decode("latin-1") for each in (with_ca_files_only(host) if adds_ca else host).files
    }
    assert all(f"--{port}-crl-file={LIST}" in files[f"{UNITS}/{ETCD}"] for port in ("client", "peer"))
    assert [*files].index(LIST) < [*files].index(f"{UNITS}/{ETCD}")


async def test_etcd_keeps_its_old_unit_until_the_new_member_votes(toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    written = set[str]()

    async def put(_: Machine, path: str, *__: object, **___: object) -> None:
        written.add(path)

    monkeypatch.setattr(Machine, "put", put)
    world = World()
    world.cut_at("provision par fra wit")
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert "/etc/flightmode/flightmode.toml" in written
    assert f"{UNITS}/{ETCD}" not in written


async def test_a_copy_of_the_directory_that_has_missed_a_replacement_is_refused(
    toml: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    outdated = shutil.copytree(toml.parent, tmp_path_factory.mktemp("other") / "copy") / toml.name
    await reinstall(toml, "fra")
    world = World(alive={"wit"})
    world.facts["wit"] = f"revoked {base64.b64encode(list_files(toml, 'wit')[SERIALS].content).decode()}\n"

    async def plan(path: Path) -> None:
        cluster_dir = load_cluster_dir(path)
        host = load_desired_host(cluster_dir, "wit")
        assert f'echo "revoked $(read_file {SERIALS} ' in render_facts_script(host)
        await plan_all_hosts(cluster_dir.config, [host], {"wit": Machine(world, host)}, None)

    await plan(toml)
    with pytest.raises(DirectoryOutdated, match="missed the replacement"):
        await plan(outdated)


def test_a_damaged_list_reaches_no_node(toml: Path) -> None:
    (toml.parent / "secrets" / "revoked-certificates").write_text("<<<<<<< HEAD\n")
    with pytest.raises(FileMissing, match="revoked-certificates is damaged"):
        list_files(toml, "ams")


async def test_no_new_node_gets_the_name_in_a_certificate_that_has_left(toml: Path) -> None:
    record_left_secrets(toml, "par")
    world, before = World(), read_config_text(toml)
    with pytest.raises(RequestWrong, match="the old disk of par has a certificate with this name"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)
