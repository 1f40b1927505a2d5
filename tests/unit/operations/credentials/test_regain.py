"""Tests `flightmode regain`, which restores access after the cluster's directory is lost."""

import os
import shutil
import ssl
from pathlib import Path

import pytest

from flightmode.errors import FileMissing, FilesAlreadyExist, RequestWrong
from flightmode.operations.credentials.rebuild_operator_directory import _read_proxy_secret, rebuild_cluster_dir
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.unfinished_node_replacements import old_ca_path, require_nothing_pending
from flightmode.pki import (
    SECRETS,
    CertificateAuthority,
    check_certificate,
    extract_public_keys,
    read_private_text,
    write_private,
)
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.toml_edits import add_settings
from tests.unit.commands import flightmode, local

Capsys = pytest.CaptureFixture[str]


@pytest.fixture
def node(tmp_path: Path, capsys: Capsys) -> Path:
    """The flightmode.toml of the node `ams`.  The owner's CA, certificate and secrets are gone."""
    home = tmp_path / "lost"
    assert flightmode(capsys, "init", home).status == 0
    path = local(home)
    text = f'{path.read_text()}\n[provision.apps.web]\nhost = "10.0.0.9"\n'
    path.write_text(text.replace('"nodes/{node}/', f'"{home}/nodes/{{node}}/'))
    for each in ("ca", "operator", "secrets"):
        shutil.rmtree(home / each)
    return path


def test_a_new_directory_is_made_of_what_a_node_has(node: Path, tmp_path: Path, capsys: Capsys) -> None:
    made = tmp_path / "found"
    ran = flightmode(capsys, "regain", made, "--config", node, "--node", "ams", "--json")
    assert ran.status == 0, ran.err
    old = node.parent / "nodes" / "ams"
    assert (made / "flightmode.toml").read_text() == node.read_text()
    for name in SECRETS:
        assert (made / "secrets" / name).read_text() == (old / "secrets" / name).read_text()
        assert (made / "secrets" / name).stat().st_mode & 0o777 == 0o600
    assert check_certificate(made / "operator", "client").name == "ams", "whom the nodes know"
    for name in ("ams", "fra", "wit"):
        assert check_certificate(made / "nodes" / name / "tls", "node").name == name
        assert (made / "nodes" / name / "secrets" / "app").exists() is (name != "wit")
    assert check_certificate(made / "apps" / "web" / "tls", "client").name == "web"


@pytest.mark.slow
def test_the_machines_keep_their_logins(node: Path, tmp_path: Path) -> None:
    node.with_name("ssh-logins.json").write_text('{"fra": {"ssh_user": "debian"}}')
    assert (
        rebuild_cluster_dir(load_cluster_dir(node), "ams", tmp_path / "found").config.nodes["fra"].ssh_user == "debian"
    )


def test_the_files_that_flightmode_toml_names_are_saved(node: Path, tmp_path: Path) -> None:
    add_settings(node, "proxy", 'users_file = "own/users"')
    (node.parent / "own").mkdir()
    write_private(node.parent / "own/users", '"shop" "word"')
    rebuild_cluster_dir(load_cluster_dir(node), "ams", tmp_path / "found")
    assert read_private_text(tmp_path / "found/own/users") == '"shop" "word"'


@pytest.mark.slow
def test_both_authorities_are_trusted_until_every_machine_has_a_new_certificate(node: Path, tmp_path: Path) -> None:
    here = rebuild_cluster_dir(load_cluster_dir(node), "ams", tmp_path / "found")
    old = extract_public_keys((node.parent / "nodes/ams/tls/ca.crt").read_bytes())
    ours = here.path.parent / "nodes" / "ams" / "tls" / "ca.crt"
    assert old < extract_public_keys(ours.read_bytes())
    with pytest.raises(RequestWrong, match="lost authority") as caught:
        require_nothing_pending(here)
    assert caught.value.hint_text == f"flightmode certs renew --config {here.path}"
    old_ca_path(here.path).unlink()
    issue_certificates(here)
    require_nothing_pending(here)
    assert not old & extract_public_keys(ours.read_bytes())


@pytest.mark.slow
def test_clients_of_an_adopted_server_stay_trusted(node: Path, tmp_path: Path) -> None:
    tls, theirs = node.parent / "nodes" / "ams" / "tls", tmp_path / "theirs"
    CertificateAuthority.create("of the old server").save(theirs)
    theirs_pem = (theirs / "ca.crt").read_bytes()
    (tls / "clients.crt").write_bytes((tls / "ca.crt").read_bytes() + theirs_pem)
    here = rebuild_cluster_dir(load_cluster_dir(node), "ams", tmp_path / "found")
    old_ca_path(here.path).unlink()
    issue_certificates(here)
    files = load_host_bundle(here.config, here.path, "fra").files
    assert extract_public_keys(files["tls/clients.crt"]) == extract_public_keys(
        files["tls/ca.crt"]
    ) | extract_public_keys(theirs_pem)


@pytest.mark.slow
def test_old_and_new_certificates_trust_each_other_meanwhile(node: Path, tmp_path: Path) -> None:
    here = rebuild_cluster_dir(load_cluster_dir(node), "ams", tmp_path / "found")
    both = here.path.parent / "nodes" / "fra" / "tls" / "ca.crt"
    for home in (node.parent, here.path.parent):
        tls = home / "nodes" / "fra" / "tls"
        assert _believes(both, tls), home
    only_old = node.parent / "nodes" / "fra" / "tls" / "ca.crt"
    assert not _believes(only_old, both.parent)


def _believes(authorities: Path, tls: Path) -> bool:
    """Whether a client with these CAs accepts the node's certificate, in an in-memory handshake."""
    server, client = (ssl.SSLContext(kind) for kind in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT))
    server.load_cert_chain(tls / "node.crt", tls / "node.key")
    client.load_verify_locations(authorities)
    there, here = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = client.wrap_bio(here, there, server_hostname="fra")
    answering = server.wrap_bio(there, here, server_side=True)
    for _ in range(6):
        for side in (asking, answering):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLCertVerificationError:
                return False
    return asking.version() is not None


def test_nothing_is_written_over_and_a_half_node_is_no_source(node: Path, tmp_path: Path) -> None:
    here = load_cluster_dir(node)
    with pytest.raises(FilesAlreadyExist):
        rebuild_cluster_dir(here, "ams", node.parent)
    with pytest.raises(RequestWrong, match="witness"):
        rebuild_cluster_dir(here, "wit", tmp_path / "found")
    (node.parent / "nodes" / "ams" / "secrets" / "rewind").unlink()
    with pytest.raises(FileMissing, match="rewind"):
        rebuild_cluster_dir(here, "ams", tmp_path / "found")
    assert not (tmp_path / "found").exists()


def test_the_key_of_a_proxy_with_its_own_user_is_found(tmp_path: Path) -> None:
    old, own = tmp_path / "secrets/proxy.key", tmp_path / "pooler/secrets/proxy.key"
    for path in (old, own):
        path.parent.mkdir(parents=True)
    own.write_bytes(b"marker")
    assert _read_proxy_secret(old, tmp_path) == b"marker"
    old.write_bytes(b"from before the upgrade")
    os.utime(old, (0, 0))
    assert _read_proxy_secret(old, tmp_path) == b"marker"
