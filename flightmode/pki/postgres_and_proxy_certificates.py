"""Issues the certificates of a node's PostgreSQL and proxy, in the operator's directory.

The node's own certificate can write to etcd, so neither gets it.  Theirs follow it: they are issued
again when it has changed, for the same hosts and the same time.
"""

import datetime
import hashlib
from dataclasses import replace
from pathlib import Path
from typing import Final

from cryptography import x509

from flightmode.errors import BundleMissing
from flightmode.model.node_users import PROXY_UNIT_NAME
from flightmode.path_exists import path_exists
from flightmode.pki.app_certificates import load_or_create_apps_ca
from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.certificate_checks import read_certificate
from flightmode.pki.private_files import write_public

_FOLLOWS: Final = "follows"
"""The file with the digest of the node's certificate."""
_FILES: Final = ("server.crt", "server.key", "client.crt", "client.key")


def read_service_certificates(home: Path, node: str) -> dict[str, bytes]:
    """Return PostgreSQL's `server.*` and the proxy's `client.*`.  Raises BundleMissing."""
    own, tls = home / "nodes" / node / "tls" / "node.crt", home / "parts" / node / "tls"
    digest = hashlib.sha256(own.read_bytes()).hexdigest()
    is_whole = all(path_exists(tls / name) for name in (_FOLLOWS, *_FILES))
    if not is_whole or (tls / _FOLLOWS).read_text() != digest:
        _issue_certificates(home, node, read_certificate(own), tls)
        write_public(tls / _FOLLOWS, digest)
    return {name: (tls / name).read_bytes() for name in _FILES}


def _issue_certificates(home: Path, node: str, own: x509.Certificate, tls: Path) -> None:
    if not path_exists(home / "ca" / "ca.key"):
        raise BundleMissing(
            f"PostgreSQL on {node} needs a certificate of its own, and issuing one needs "
            f"{home}/ca/ca.key: put that file back for this one run"
        )
    cluster = CertificateAuthority.load(home / "ca")
    names = own.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    left = own.not_valid_after_utc - datetime.datetime.now(datetime.UTC)
    days = max(left / datetime.timedelta(days=1), 0)
    cluster.issue_server(node, (str(each.value) for each in names), days).save(tls, "server")
    client = load_or_create_apps_ca(home).issue_client(node, days, unit=PROXY_UNIT_NAME)
    replace(client, authority=cluster.trusted_ca_pem).save(tls, "client")
