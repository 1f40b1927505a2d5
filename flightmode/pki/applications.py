"""Issues the certificates of application machines, in the operator's directory.

Any certificate from the cluster's CA can write to etcd, and so decide who leads.  So applications
have their own CA, which the nodes' API trusts and etcd doesn't.  In an older cluster, they keep
certificates from the cluster's CA until `admit_less`.
"""

import datetime
from dataclasses import replace
from datetime import UTC
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from flightmode.pki.authority import CA_DAYS, Authority
from flightmode.pki.files import write_public
from flightmode.pki.validity import APPS, is_the_cluster_s, read_certificate

_STEM: Final = "client"
_RETIRED: Final = "retired.crl"


def authority_of_apps(home: Path, before: bytes = b"") -> Authority:
    """Load the applications' CA, and create it if it is missing.

    `home` is the operator's directory.

    Raises FileMissing if the cluster's CA is not here.
    """
    cluster, mine = Authority.load(home / "ca"), home / "ca" / "apps"
    if not (mine / "ca.key").exists():
        made = Authority.create(f"{cluster.name} applications")
        replace(made, before=before).save(mine)
    return Authority.load(mine)


def public_part(home: Path) -> bytes | None:
    """Return the applications' CA certificates for the nodes.

    None if there are none and no key to create them.
    """
    if (home / "ca" / "ca.key").exists():
        return authority_of_apps(home).trusted
    known = home / "ca" / "apps" / "ca.crt"
    return known.read_bytes() if known.exists() else None


def issue_app(home: Path, name: str) -> None:
    """Renew an application's certificate.

    If the old one had access to etcd, the new one has too.
    """
    if reaches_etcd(home, name):
        Authority.load(home / "ca").issue_client(name).save(_place(home, name), _STEM)
    else:
        admit_less(home, name)


def admit_less(home: Path, name: str) -> None:
    """Issue a certificate without access to etcd, and revoke an old one that had it."""
    apps = authority_of_apps(home)
    if reaches_etcd(home, name):
        retire(home, read_certificate(_place(home, name) / f"{_STEM}.crt"))
    save(apps, Authority.load(home / "ca"), name, _place(home, name))


def save(apps: Authority, cluster: Authority, name: str, tls: Path) -> None:
    """Issue and save a client certificate from `apps`, with the cluster's CA to verify servers."""
    replace(apps.issue_client(name), authority=cluster.trusted).save(tls, _STEM)
    write_public(tls / APPS, apps.trusted)


def reaches_etcd(home: Path, name: str) -> bool:
    """Whether its certificate is one that etcd trusts."""
    tls = _place(home, name)
    if not (tls / f"{_STEM}.crt").exists():
        return False
    return is_the_cluster_s(tls, _STEM)


def retired(home: Path) -> bytes | None:
    """Return etcd's certificate revocation list in DER.

    Returns None if there is none, as in every cluster that began with two CAs.
    """
    path = home / "ca" / "apps" / _RETIRED
    return path.read_bytes() if path.exists() else None


def retire(home: Path, certificate: x509.Certificate) -> None:
    """Add a certificate to etcd's revocation list."""
    cluster, before, now = Authority.load(home / "ca"), retired(home), datetime.datetime.now(UTC)
    numbers = {certificate.serial_number}
    if before is not None:
        numbers |= {each.serial_number for each in x509.load_der_x509_crl(before)}
    builder = x509.CertificateRevocationListBuilder(
        cluster.certificate.subject, now, now + datetime.timedelta(days=CA_DAYS)
    )
    for number in sorted(numbers):
        one = x509.RevokedCertificateBuilder(number, now).build()
        builder = builder.add_revoked_certificate(one)
    signed = builder.sign(cluster.key, hashes.SHA256())
    write_public(home / "ca" / "apps" / _RETIRED, signed.public_bytes(serialization.Encoding.DER))


def _place(home: Path, name: str) -> Path:
    return home / "apps" / name / "tls"
