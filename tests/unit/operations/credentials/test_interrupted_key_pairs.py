"""The next command finds usable keys in the operator's directory, wherever the last one has stopped."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from flightmode.operations.credentials.new_authority import create_authorities
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.credentials.renewal_record import begin_record
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import CertificateAuthority, app_certificates, check_certificate
from flightmode.pki.certificate_checks import is_key_pair
from tests.unit.operations.credentials.certificate_lifetimes_setup import PARTS, read_leaves


def copy_after_each_rename(toml: Path, room: Path, work: Callable[[], object]) -> list[Path]:
    """Return each copy's flightmode.toml.  Hard links will do, because no file is written in place."""
    copies, rename = list[Path](), os.replace

    def rename_and_copy(source: str, target: Path) -> None:
        rename(source, target)
        copies.append(room / str(len(copies)) / toml.name)
        shutil.copytree(toml.parent, copies[-1].parent, copy_function=os.link)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "replace", rename_and_copy)
        work()
    assert copies
    return copies


def check_all_pairs(toml: Path) -> None:
    for key in load_cluster_dir(toml).home.rglob("*.key"):
        assert is_key_pair(key, key.with_suffix(".crt"))
        if not key.match("parts/*/tls/client.key"):
            check_certificate(key.parent, key.stem)


@pytest.fixture
def room(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("copies")


@pytest.mark.slow
def test_new_certificates_may_stop_anywhere(toml: Path, room: Path) -> None:
    toml.write_text(toml.read_text() + PARTS)
    here = load_cluster_dir(toml)
    read_leaves(here)

    def renew() -> None:
        issue_certificates(here)
        read_leaves(here)

    for each in copy_after_each_rename(toml, room, renew):
        check_all_pairs(each)
    assert [*here.home.rglob("*.next-crt")] == []


@pytest.mark.slow
def test_new_authorities_may_stop_anywhere_and_the_nodes_still_admit_the_operator(toml: Path, room: Path) -> None:
    here = load_cluster_dir(toml)
    read_leaves(here)
    record = begin_record(here.home)
    for each in copy_after_each_rename(toml, room, lambda: create_authorities(here, record)):
        check_all_pairs(each)
        assert (each.parent / "operator/client.crt").read_text() == record.operator[0]
        create_authorities(load_cluster_dir(each), record)
        check_all_pairs(each)
        for folder, old in record.authorities.items():
            new = CertificateAuthority.load(each.parent / folder)
            assert new.before == old.encode() != new.pem


@pytest.mark.slow
def test_an_application_gets_its_new_ca_before_its_certificate(toml: Path, room: Path) -> None:
    home = toml.parent
    CertificateAuthority.load(home / "ca").issue_client("web").save(home / "apps/web/tls", "client")
    for each in copy_after_each_rename(toml, room, lambda: app_certificates.renew_app_certificate(home, "web")):
        check_all_pairs(each)


@pytest.mark.parametrize("since", ["issued by an older release", "revoked", "another user's"])
def test_a_waiting_certificate_is_left_alone(toml: Path, since: str, monkeypatch: pytest.MonkeyPatch) -> None:
    leaf, operator = CertificateAuthority.load(toml.parent / "ca").issue_client("x"), toml.parent / "operator"
    (operator / ".client.next-crt").write_bytes(leaf.certificate)
    if since != "issued by an older release":
        (operator / "client.key").write_bytes(leaf.key)
    if since == "revoked":
        (operator / "client.crt").unlink()
    if since == "another user's":
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    load_cluster_dir(toml)
    assert (operator / ".client.next-crt").exists()
