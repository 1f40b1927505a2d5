"""Revokes certificates, in the operator's directory.

etcd and the witness's store read a revocation list, and the API and the entries get `revoked_serials`.  No number
ever leaves them, and no reader looks at the list's dates.
"""

import datetime
from collections.abc import Collection, Set
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization

from flightmode.changes_made import note_change
from flightmode.errors import CertificateInvalid
from flightmode.path_exists import path_exists
from flightmode.pki.authority import CA_DAYS, CertificateAuthority
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.private_files import make_private_directory, write_private, write_public
from flightmode.pki.revoked_serials import REVOKED, read_serials, render_serials
from flightmode.process import durable_write

_LIST: Final = "ca/apps/retired.crl"
_ISSUED: Final = "ca/issued"
"""It has a file for each machine, with the serial numbers of that machine's earlier certificates."""
_OF_ENTRY: Final = "entries/{}/tls/client.crt"
_OF_CACHE: Final = "cache/{}/tls/client.crt"
_OF_NODE: Final = ("nodes/{}/tls/node.crt", "parts/{}/tls/client.crt", _OF_ENTRY)
"""The certificates on a node's disk that the API admits: its own, its proxy's and its web entry's."""
_OF_APP: Final = (_OF_ENTRY, "apps/{}/tls/client.crt")
_AS_APP: Final = "{}@app"
"""An application's machine has its own file in `_ISSUED`, because a node may take its name."""
_SHORT_LIFE: Final = datetime.timedelta(days=827)
"""Older releases issued no longer certificate, and did not record each one."""


@dataclass(frozen=True, slots=True)
class IssuedCertificates:
    """What a directory knows of one node's certificates."""

    authority: x509.Certificate
    serials: frozenset[int]
    known_since: datetime.datetime | None = None
    """The directory lacks its records, so it can't judge an earlier certificate."""

    def has_missed(self, pem: bytes) -> bool:
        """Whether another copy of the directory has issued that certificate."""
        try:
            held = x509.load_pem_x509_certificate(pem)
            held.verify_directly_issued_by(self.authority)
        except ValueError, TypeError, InvalidSignature:
            # `provision` repairs a damaged one, and those of an earlier CA end with that CA.
            return False
        if self.known_since is not None and held.not_valid_before_utc < self.known_since:
            return False
        is_long = held.not_valid_after_utc - held.not_valid_before_utc > _SHORT_LIFE
        return is_long and held.serial_number not in self.serials


def read_issued_certificates(home: Path, name: str) -> IssuedCertificates:
    """Read the records in the CA's folder.  Without that folder, only the node's current certificate is known."""
    path, tls, serials = (
        home / "ca" / "ca.crt",
        home / "nodes" / name / "tls",
        frozenset(_list_node_serials(home, name)),
    )
    if path_exists(path):
        return IssuedCertificates(read_certificate(path), serials)
    since = read_certificate(tls / "node.crt").not_valid_before_utc
    return IssuedCertificates(read_certificate(tls / "ca.crt"), serials, since)


def record_serials(home: Path, name: str, serials: Set[int]) -> None:
    """Keep these numbers for a later revocation, because the machine may never get its next certificates."""
    if serials:
        path = home / _ISSUED / name
        make_private_directory(path.parent)
        write_public(path, render_serials(read_serials(path) | serials).encode())


def issue_node_certificate(authority: CertificateAuthority, home: Path, name: str, host: str) -> None:
    """Replace a node's certificate, and record the numbers of all that it has now."""
    record_serials(home, name, _list_node_serials(home, name))
    authority.issue_node(name, [host]).save(home / "nodes" / name / "tls", "node")
    # The new one too, because its file may get lost.
    record_serials(home, name, _list_node_serials(home, name))


def revoke_node_certificates(home: Path, name: str, *, new_host: str | None = None) -> None:
    """Revoke each certificate that this node has had.  With `new_host`, it gets a new one first.

    Raises FileMissing, FileUnsafe, CertificateInvalid.
    """
    path = home / "secrets" / REVOKED
    serials = read_serials(path) | _list_node_serials(home, name)
    if new_host is not None:
        issue_node_certificate(CertificateAuthority.load(home / "ca"), home, name, new_host)
    else:
        record_serials(home, name, _list_node_serials(home, name))
    # `provision` issues missing ones.  The proxy's follows the node's.
    _remove_certificates(home, name, (_OF_ENTRY, _OF_CACHE))
    write_private(path, render_serials(serials))
    note_change(f"revoke the earlier certificates of {name}", str(home))


def list_certified_nodes(home: Path, apps: Collection[str]) -> set[str]:
    """Return the nodes that have a certificate which is not revoked, also if their folder was deleted.

    The records also have the certificates with which `apps` once reached etcd.
    """
    revoked = read_serials(home / "secrets" / REVOKED)
    recorded = {each.name for each in (home / _ISSUED).glob("[!.]*") if "@" not in each.name} - {*apps}
    names = recorded | {each.parents[1].name for each in home.glob("nodes/*/tls/node.crt")}
    return {name for name in names if _list_node_serials(home, name) - revoked}


def record_app_serials(home: Path, name: str) -> None:
    """Record the numbers of an application's machine and of its web entry."""
    record_serials(home, _AS_APP.format(name), _read_current_serials(home, name, _OF_APP))


def list_certified_apps(home: Path) -> list[str]:
    """Return the application machines that have a certificate, also if their folder was deleted."""
    revoked, records = read_serials(home / "secrets" / REVOKED), (home / _ISSUED).glob(_AS_APP.format("[!.]*"))
    recorded = {each.name.partition("@")[0] for each in records if read_serials(each) - revoked}
    return sorted(recorded | {each.parents[1].name for each in home.glob("apps/*/tls/client.crt")})


def revoke_app_certificates(home: Path, name: str, *, is_now_node: bool) -> None:
    """Revoke and delete each certificate that this application's machine has had.  `provision` issues missing ones."""
    record_app_serials(home, name)
    path, records = home / "secrets" / REVOKED, [_AS_APP.format(name), *(() if is_now_node else (name,))]
    serials = read_serials(path).union(*(read_serials(home / _ISSUED / each) for each in records))
    write_private(path, render_serials(serials))
    note_change(f"revoke the earlier certificates of {name}", str(home))
    _remove_certificates(home, name, (_OF_CACHE, *_OF_APP))


def revoke_at_etcd(home: Path, name: str, certificate: x509.Certificate) -> None:
    """Add a machine's certificate and its earlier ones to the revocation list.  The API still accepts them."""
    _write_list(home, _read_listed_serials(home) | read_serials(home / _ISSUED / name) | {certificate.serial_number})


def update_revocation_list(home: Path) -> bytes | None:
    """Bring the revocation list up to date, and return it in DER.  None if there is none, and no key to sign one.

    A cluster has a list before anything is revoked.  Otherwise etcd would have to restart while a node is lost.
    """
    path, listed, revoked = home / _LIST, _read_listed_serials(home), read_serials(home / "secrets" / REVOKED)
    if path_exists(home / "ca" / "ca.key") and not (path_exists(path) and revoked <= listed):
        _write_list(home, listed | revoked)
    return path.read_bytes() if path_exists(path) else None


def _remove_certificates(home: Path, name: str, patterns: tuple[str, ...]) -> None:
    for each in patterns:
        durable_write.remove_file(home / each.format(name))


def _list_node_serials(home: Path, name: str) -> set[int]:
    return read_serials(home / _ISSUED / name) | _read_current_serials(home, name, _OF_NODE)


def _read_current_serials(home: Path, name: str, patterns: tuple[str, ...]) -> set[int]:
    serials = set[int]()
    for each in patterns:
        # `init --renew` repairs a missing or damaged certificate.  One that is only unreadable must not be skipped.
        with suppress(FileNotFoundError, ValueError):
            serials.add(x509.load_pem_x509_certificate((home / each.format(name)).read_bytes()).serial_number)
    return serials


def _read_listed_serials(home: Path) -> set[int]:
    try:
        return {each.serial_number for each in x509.load_der_x509_crl((home / _LIST).read_bytes())}
    except FileNotFoundError:
        return set()
    except ValueError:
        raise CertificateInvalid(f"{home / _LIST} is no revocation list: restore it from a copy") from None


def _write_list(home: Path, serials: Set[int]) -> None:
    cluster, now = CertificateAuthority.load(home / "ca"), datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateRevocationListBuilder(
        cluster.certificate.subject, now, now + datetime.timedelta(days=CA_DAYS)
    )
    for number in sorted(serials):
        builder = builder.add_revoked_certificate(x509.RevokedCertificateBuilder(number, now).build())
    make_private_directory((home / _LIST).parent)
    write_public(home / _LIST, builder.sign(cluster.key, hashes.SHA256()).public_bytes(serialization.Encoding.DER))
