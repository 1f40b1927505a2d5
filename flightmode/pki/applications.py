"""Certificates of the machines of applications, in the operator's directory.

Whoever has a certificate of the cluster's own authority can write in etcd, and so decide who leads.
Applications have an authority of their own, which the nodes' API trusts and etcd does not.  Those
of a cluster that is older than this have certificates of the first kind until `admit_less`.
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
    """Made the first time, also in the place of one that was lost.  `home`: the operator's
    directory.

    Raises FileMissing: the authorities are not here.
    """
    cluster, mine = Authority.load(home / "ca"), home / "ca" / "apps"
    if not (mine / "ca.key").exists():
        made = Authority.create(f"{cluster.name} applications")
        replace(made, before=before).save(mine)
    return Authority.load(mine)


def public_part(home: Path) -> bytes | None:
    """What nodes are to trust; None: there is no such authority yet, and nobody to make it."""
    if (home / "ca" / "ca.key").exists():
        return authority_of_apps(home).trusted
    known = home / "ca" / "apps" / "ca.crt"
    return known.read_bytes() if known.exists() else None


def issue_app(home: Path, name: str) -> None:
    """A new certificate, as good as the one before: who comes into etcd by it goes on doing so."""
    if reaches_etcd(home, name):
        Authority.load(home / "ca").issue_client(name).save(_place(home, name), _STEM)
    else:
        admit_less(home, name)


def admit_less(home: Path, name: str) -> None:
    """A new certificate, with which nothing can be written in etcd; nor with the one before."""
    apps = authority_of_apps(home)
    if reaches_etcd(home, name):
        retire(home, read_certificate(_place(home, name) / f"{_STEM}.crt"))
    save(apps, Authority.load(home / "ca"), name, _place(home, name))


def save(apps: Authority, cluster: Authority, name: str, tls: Path) -> None:
    """Issue one of `apps`, for a client of servers that are the cluster's."""
    replace(apps.issue_client(name), authority=cluster.trusted).save(tls, _STEM)
    write_public(tls / APPS, apps.trusted)


def reaches_etcd(home: Path, name: str) -> bool:
    """Whether its certificate is one that etcd trusts."""
    tls = _place(home, name)
    if not (tls / f"{_STEM}.crt").exists():
        return False
    return is_the_cluster_s(tls, _STEM)


def retired(home: Path) -> bytes | None:
    """The list of certificates that etcd refuses although its authority signed them, in DER; None:
    there is none, as in every cluster that began with two authorities."""
    path = home / "ca" / "apps" / _RETIRED
    return path.read_bytes() if path.exists() else None


def retire(home: Path, certificate: x509.Certificate) -> None:
    """Put it on that list."""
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
