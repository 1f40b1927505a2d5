"""A replacement revokes each certificate that the node's old disk may have."""

from pathlib import Path

import pytest
from cryptography import x509

from flightmode.errors import FileMissing
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import News
from flightmode.operations.nodes.reinstall import begin_reinstall, load_desired_host
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.pki.certificate_checks import read_certificate
from flightmode.provision.desired_state import DesiredFile
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, World
from tests.unit.operations.nodes.test_replace import by, exchanging

LIST, SERIALS = "/etc/flightmode/etcd-tls/retired.crl", "/etc/flightmode/secrets/revoked-certificates"


def read_serial(toml: Path, name: str) -> int:
    return read_certificate(toml.parent / "nodes" / name / "tls" / "node.crt").serial_number


def list_files(toml: Path, name: str) -> dict[str, DesiredFile]:
    return {each.path: each for each in load_desired_host(load_cluster_dir(toml), name).files}


def read_revoked(toml: Path, name: str) -> set[int]:
    """Return what that node refuses.  etcd and the API must agree."""
    files = list_files(toml, name)
    at_api = {int(each, 16) for each in files[SERIALS].content.split()} if SERIALS in files else set()
    assert at_api == {each.serial_number for each in x509.load_der_x509_crl(files[LIST].content)}
    return at_api


async def reinstall(toml: Path, name: str) -> list[News]:
    news, world = list[News](), World(alive={"ams", "wit"})
    await begin_reinstall(load_cluster_dir(toml), name, world, force=False, wait_s=0.5, report=news.append)
    return news


async def test_a_reinstall_revokes_also_the_certificate_from_before_a_renewal(
    toml: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    on_old_disk = read_serial(toml, "fra")
    assert flightmode(capsys, "init", toml.parent, "--renew").status == 0
    never_installed = read_serial(toml, "fra")
    await reinstall(toml, "fra")
    for name in ("ams", "fra", "wit"):
        assert read_revoked(toml, name) == {on_old_disk, never_installed}
    assert read_serial(toml, "fra") not in read_revoked(toml, "ams")


async def test_a_revocation_restarts_nothing_on_the_nodes_that_hold_the_quorum(toml: Path) -> None:
    before = list_files(toml, "ams")
    await reinstall(toml, "fra")
    changed = {path: each.restarts for path, each in list_files(toml, "ams").items() if before.get(path) != each}
    assert changed == {LIST: (), SERIALS: ()}


async def test_a_node_that_another_replaces_is_revoked_before_the_last_provision(toml: Path) -> None:
    world, old = World(), read_serial(toml, "ams")
    world.cut_at("provision par fra wit")
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert read_revoked(toml, "fra") == {old}
    incoming = read_serial(toml, "par")
    await NodeReplacer(toml, wait_s=0.5, report=print, access=world).reinstall("par", force=False)
    assert read_revoked(toml, "fra") == {old, incoming}
    assert read_serial(toml, "par") != incoming


async def test_a_reinstall_without_the_key_of_the_ca_says_that_nothing_is_revoked(toml: Path) -> None:
    for name in load_cluster_dir(toml).machines:
        list_files(toml, name)
    (toml.parent / "ca" / "ca.key").unlink()
    assert "stays valid" in str(await reinstall(toml, "fra"))
    assert read_revoked(toml, "ams") == set()


def test_a_damaged_list_reaches_no_node(toml: Path) -> None:
    (toml.parent / "secrets" / "revoked-certificates").write_text("<<<<<<< HEAD\n")
    with pytest.raises(FileMissing, match="revoked-certificates is damaged"):
        list_files(toml, "ams")
