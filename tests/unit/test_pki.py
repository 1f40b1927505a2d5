"""Certificates and passwords: issued ones work, and an error names what is wrong with others."""

import socket
import ssl
import stat
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509

from flightmode.errors import CertificateInvalid, FileMissing, FileUnsafe
from flightmode.pki import (
    SECRETS,
    CertificateAuthority,
    check_certificate,
    client_context,
    create_missing_secrets,
    read_private_text,
    read_secret,
    server_context,
    write_private,
)
from tests.wait import WAIT_S


@pytest.fixture(scope="module")
def authority() -> CertificateAuthority:
    return CertificateAuthority.create("test")


@pytest.fixture
def node(authority: CertificateAuthority, tmp_path: Path) -> Path:
    authority.issue_node("ams", ["10.0.0.1", "ams.example.org"]).save(tmp_path, "node")
    return tmp_path


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_a_node_serves_at_its_addresses_and_locally(node: Path) -> None:
    certificate = x509.load_pem_x509_certificate((node / "node.crt").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {str(ip) for ip in names.get_values_for_type(x509.IPAddress)} == {
        "10.0.0.1",
        "127.0.0.1",
        "::1",
    }
    assert set(names.get_values_for_type(x509.DNSName)) == {"ams.example.org", "ams", "localhost"}


def test_keys_are_readable_by_their_owner_only(authority: CertificateAuthority, node: Path) -> None:
    authority.save(node)
    assert mode(node / "node.key") == mode(node / "ca.key") == 0o600
    assert mode(node / "node.crt") == 0o644


def test_an_authority_is_loaded_as_it_was_saved(authority: CertificateAuthority, tmp_path: Path) -> None:
    authority.save(tmp_path)
    again = CertificateAuthority.load(tmp_path)
    again.issue_client("operator").save(tmp_path, "client")
    assert check_certificate(tmp_path, "client").name == "operator"


def test_a_good_certificate_says_how_long_it_lasts(node: Path) -> None:
    standing = check_certificate(node, "node")
    assert standing.name == "ams"
    assert 3652 < standing.days_left <= 3653
    assert standing.expires_wall_s == standing.authority_expires_wall_s
    assert not standing.expires_soon


def test_a_certificate_warns_before_it_ends(node: Path) -> None:
    late_s = time.time() + 3630 * 86400
    assert check_certificate(node, "node", wall_s=late_s).expires_soon


def test_an_expired_certificate_is_refused_with_its_date(node: Path) -> None:
    with pytest.raises(CertificateInvalid, match=r"ca\.crt expired on 20") as caught:
        check_certificate(node, "node", wall_s=time.time() + 3654 * 86400)
    assert caught.value.hint_text == "flightmode certs renew"


def test_a_certificate_of_the_future_asks_for_the_clock(node: Path) -> None:
    with pytest.raises(CertificateInvalid, match="is this machine's clock right") as caught:
        check_certificate(node, "node", wall_s=1.0)
    assert caught.value.hint_text == "timedatectl"


def test_a_certificate_of_another_cluster_is_refused(node: Path) -> None:
    CertificateAuthority.create("test").save(node)
    with pytest.raises(CertificateInvalid, match=r"not signed by .*ca\.crt"):
        check_certificate(node, "node")


def test_a_certificate_with_another_key_is_refused(authority: CertificateAuthority, node: Path) -> None:
    write_private(node / "node.key", authority.issue_client("x").key)
    with pytest.raises(CertificateInvalid, match="does not match the key"):
        server_context(node, client_required=True)


@pytest.mark.parametrize("name", ["ca.crt", "node.crt", "node.key"])
def test_a_missing_file_is_named(node: Path, name: str) -> None:
    (node / name).unlink()
    with pytest.raises(FileMissing, match=name):
        client_context(node)


@pytest.mark.parametrize("name", ["ca.crt", "node.crt", "node.key"])
def test_a_file_of_rubbish_is_named(node: Path, name: str) -> None:
    (node / name).write_text("rubbish")
    with pytest.raises(CertificateInvalid, match=name):
        client_context(node)


def test_a_key_that_others_can_read_is_refused_with_the_remedy(node: Path) -> None:
    (node / "node.key").chmod(0o640)
    with pytest.raises(FileUnsafe, match="mode 0640") as caught:
        client_context(node)
    assert caught.value.hint_text == f"chmod 600 {node / 'node.key'}"


# ------------------------------------------------------------------------- handshakes


def handshake(server: ssl.SSLContext, client: ssl.SSLContext, name: str) -> dict[str, object]:
    """Do a TLS handshake over a socket pair.  Return the client certificate that the server saw."""
    here, there = socket.socketpair()
    seen: list[dict[str, object] | BaseException] = []

    def serve() -> None:
        try:
            with server.wrap_socket(there, server_side=True) as secure:
                secure.recv(1)
                seen.append(dict(secure.getpeercert() or {}))
        except (ssl.SSLError, OSError) as failure:
            seen.append(failure)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        # A server that refuses may have closed already.  Its own error is raised below.
        with client.wrap_socket(here, server_hostname=name) as secure, suppress(BrokenPipeError):
            secure.send(b"x")
    finally:
        here.close()
        thread.join(WAIT_S)
    if isinstance(seen[0], BaseException):
        raise seen[0]
    return seen[0]


def test_two_nodes_trust_each_other(authority: CertificateAuthority, node: Path, tmp_path: Path) -> None:
    other = tmp_path / "fra"
    other.mkdir()
    authority.issue_node("fra", ["10.0.0.2"]).save(other, "node")
    server = server_context(node, client_required=True)
    seen = handshake(server, client_context(other), "10.0.0.1")
    assert (("commonName", "fra"),) in seen["subject"]  # type: ignore[operator]


def test_a_node_at_another_address_is_not_believed(node: Path) -> None:
    server = server_context(node, client_required=True)
    with pytest.raises(ssl.SSLCertVerificationError, match="IP address mismatch"):
        handshake(server, client_context(node), "10.0.0.9")


def test_a_client_of_another_authority_is_turned_away(node: Path, tmp_path: Path) -> None:
    other = tmp_path / "foreign"
    other.mkdir()
    CertificateAuthority.create("other").issue_client("eve").save(other, "client")
    client = client_context(other, "client")
    client.load_verify_locations(node / "ca.crt")
    with pytest.raises(ssl.SSLError):
        handshake(server_context(node, client_required=False), client, "10.0.0.1")


def test_a_client_without_a_certificate_gets_in_only_where_it_may(node: Path) -> None:
    client = ssl.create_default_context(cafile=node / "ca.crt")
    assert handshake(server_context(node, client_required=False), client, "10.0.0.1") == {}
    with pytest.raises(ssl.SSLError):
        handshake(server_context(node, client_required=True), client, "10.0.0.1")


def test_an_operators_certificate_cannot_pose_as_a_server(authority: CertificateAuthority, tmp_path: Path) -> None:
    authority.issue_client("operator").save(tmp_path, "client")
    server = server_context(tmp_path, "client", client_required=False)
    client = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    client.check_hostname = False
    with pytest.raises(ssl.SSLError):
        handshake(server, client, "10.0.0.1")


# ------------------------------------------------------------------------- passwords


def test_secrets_are_made_once_and_kept(tmp_path: Path) -> None:
    directory = tmp_path / "secrets"
    assert create_missing_secrets(directory) == SECRETS
    first = {name: read_secret(directory, name) for name in SECRETS}
    (directory / "app").unlink()
    assert create_missing_secrets(directory) == ("app",)
    assert read_secret(directory, "rewind") == first["rewind"]
    assert read_secret(directory, "app") != first["app"]
    assert len(set(first.values())) == len(SECRETS)
    assert all(len(value) >= 32 for value in first.values())


def test_secrets_and_their_directory_are_private(tmp_path: Path) -> None:
    create_missing_secrets(tmp_path / "secrets")
    assert mode(tmp_path / "secrets") == 0o700
    assert {mode(tmp_path / "secrets" / name) for name in SECRETS} == {0o600}


def test_an_empty_or_open_secret_is_refused(tmp_path: Path) -> None:
    write_private(tmp_path / "app", "\n")
    with pytest.raises(FileMissing, match="one word"):
        read_secret(tmp_path, "app")
    write_private(tmp_path / "app", "word")
    (tmp_path / "app").chmod(0o644)
    with pytest.raises(FileUnsafe):
        read_private_text(tmp_path / "app")


def test_a_private_file_is_replaced_as_a_whole(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("old")
    path.chmod(0o644)
    write_private(path, "new")
    assert (path.read_text(), mode(path)) == ("new", 0o600)
    assert list(tmp_path.iterdir()) == [path]
