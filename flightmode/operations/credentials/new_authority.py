"""Puts new CAs into a cluster's directory, and leaves it as `flightmode regain` would."""

import time
from pathlib import Path
from typing import Final

from flightmode.operations.credentials.renew_certificates import issue_machine_certificates
from flightmode.operations.credentials.renewal_record import RenewalRecord
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki import BEFORE, CertificateAuthority, LeafCertificate, write_public
from flightmode.pki.app_certificates import load_or_create_apps_ca
from flightmode.pki.private_files import APPS
from flightmode.process import durable_write

_NAME_LETTERS: Final = 16
"""A common name has at most 64 characters."""


def create_authorities(cluster_dir: ClusterDir, record: RenewalRecord) -> None:
    """Replace each CA of the record once.  May be repeated until a machine has been changed."""
    if not record.authorities:
        return
    home = cluster_dir.home
    # Some verifiers find the issuer by its name, so each CA needs another one.
    stamp = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(record.began_wall_s))
    for folder, old in sorted(record.authorities.items()):
        if (home / folder / "ca.crt").read_text() == old:
            write_public(home / folder / BEFORE, old)
            name = f"{cluster_dir.config.cluster.name[:_NAME_LETTERS]} {stamp} {folder}"
            CertificateAuthority.create(name).save(home / folder)
    issue_machine_certificates(cluster_dir)
    # No machine trusts the new CA yet, and a repeated command must reach them.
    certificate, key = record.operator
    trusted = CertificateAuthority.load(home / "ca").trusted_ca_pem
    LeafCertificate(certificate.encode(), key.encode(), trusted).save(home / "operator", "client")


def forget_old_authorities(home: Path) -> None:
    """Leave only the new CAs in what the machines and the operator trust.  May be repeated."""
    for folder in ("ca/apps", "ca"):
        durable_write.remove_file(home / folder / BEFORE)
    trusted = {"ca.crt": CertificateAuthority.load(home / "ca").pem, APPS: load_or_create_apps_ca(home).pem}
    for name, pem in trusted.items():
        for path in (*home.glob(f"*/*/tls/{name}"), *home.glob(f"operator/{name}")):
            write_public(path, pem)
