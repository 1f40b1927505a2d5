"""Issues the certificates of application machines, in the operator's directory.

Any certificate from the cluster's CA can write to etcd, and so decide who leads.  So applications
have their own CA, which the nodes' API trusts and etcd doesn't.  A directory of version 0.1.0 has
certificates from the cluster's CA, which `replace_certificates_with_etcd_access` replaces.
"""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.path_exists import path_exists
from flightmode.pki.authority import CA_DAYS, CertificateAuthority
from flightmode.pki.certificate_checks import is_signed_by_cluster_ca, read_certificate
from flightmode.pki.private_files import APPS, write_public
from flightmode.pki.revocation import record_app_serials, revoke_at_etcd

_STEM: Final = "client"


def load_or_create_apps_ca(home: Path, before: bytes = b"") -> CertificateAuthority:
    """Load the applications' CA, and create it if it is missing.

    `home` is the operator's directory.

    Raises FileMissing if the cluster's CA is not here, or the key of this one has been taken away.
    """
    cluster, mine = CertificateAuthority.load(home / "ca"), home / "ca" / "apps"
    if not path_exists(mine / "ca.key") and find_missing_ca_key(home) is None:
        made = CertificateAuthority.create(f"{cluster.common_name} applications")
        replace(made, before=before).save(mine)
    return CertificateAuthority.load(mine)


def find_missing_ca_key(home: Path) -> Path | None:
    """Find a key that is needed to issue certificates, and is not here.

    The applications' CA may be replaced only while nobody trusts it, or it would lock out proxies and deputies.
    """
    known, keys = home / "ca" / "apps" / "ca.crt", [home / "ca" / "ca.key"]
    if path_exists(known) and any(known.read_bytes() in each.read_bytes() for each in home.glob(f"*/*/tls/{APPS}")):
        keys.append(known.with_suffix(".key"))
    return next((each for each in keys if not path_exists(each)), None)


def extend_old_authorities(home: Path) -> None:
    """Give both CAs a full life again, once half of it is over.  Raises FileMissing, FileUnsafe.

    A renewal would otherwise gain no time.  They stay as they are until then, because users copy `ca.crt`.
    """
    both = {"ca": CertificateAuthority.load(home / "ca"), "ca/apps": load_or_create_apps_ca(home)}
    if any(each.days_left < CA_DAYS / 2 for each in both.values()):
        for folder, each in both.items():
            write_public(home / folder / "ca.crt", each.extend_life().pem)


def read_apps_ca_certificates(home: Path) -> bytes | None:
    """Return the applications' CA certificates for the nodes.

    None if there are none and no key to create them.
    """
    if find_missing_ca_key(home) is None:
        return load_or_create_apps_ca(home).trusted_ca_pem
    known = home / "ca" / "apps" / "ca.crt"
    return known.read_bytes() if path_exists(known) else None


def replace_certificates_with_etcd_access(home: Path, names: Iterable[str]) -> None:
    """Renew each of these applications' certificates that etcd trusts, if the CAs' keys are here."""
    if find_missing_ca_key(home) is None:
        for name in names:
            if has_etcd_access(home, name):
                renew_app_certificate(home, name)


def renew_app_certificate(home: Path, name: str) -> None:
    """Issue a certificate without access to etcd, and revoke the old ones that had it."""
    apps = load_or_create_apps_ca(home)
    record_app_serials(home, name)
    if has_etcd_access(home, name):
        revoke_at_etcd(home, name, read_certificate(_app_tls_dir(home, name) / f"{_STEM}.crt"))
    issue_and_save_certificate(apps, CertificateAuthority.load(home / "ca"), name, _app_tls_dir(home, name))
    record_app_serials(home, name)


def issue_and_save_certificate(apps: CertificateAuthority, cluster: CertificateAuthority, name: str, tls: Path) -> None:
    """Issue and save a client certificate from `apps`, with the cluster's CA to verify servers."""
    leaf = apps.issue_client(name)
    replace(leaf, authority=cluster.trusted_ca_pem, apps_authority=apps.trusted_ca_pem).save(tls, _STEM)


def has_etcd_access(home: Path, name: str) -> bool:
    """Whether its certificate is one that etcd trusts."""
    tls = _app_tls_dir(home, name)
    if not path_exists(tls / f"{_STEM}.crt"):
        return False
    return is_signed_by_cluster_ca(tls, _STEM)


def _app_tls_dir(home: Path, name: str) -> Path:
    return home / "apps" / name / "tls"
