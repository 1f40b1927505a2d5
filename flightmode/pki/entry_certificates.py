"""Issues the certificate with which an entry talks to the other entries and to the nodes.

The applications' CA signs it, so that it gives no access to etcd.
"""

from dataclasses import replace
from pathlib import Path

from flightmode.model.web.entry import entry_common_name
from flightmode.model.web.entry_controller_settings import PEER_NAME
from flightmode.pki.authority import CertificateAuthority


def issue_entry_certificate(apps: CertificateAuthority, cluster: CertificateAuthority, machine: str, tls: Path) -> None:
    """Write `client.crt`, `client.key`, `apps.crt` and the cluster's `ca.crt` into `tls`."""
    leaf = apps.issue_peer(entry_common_name(machine), (PEER_NAME,))
    replace(leaf, authority=cluster.trusted_ca_pem, apps_authority=apps.trusted_ca_pem).save(tls, "client")
