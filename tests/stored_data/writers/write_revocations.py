"""Writes `cluster/`: an operator's directory after the node ams was replaced, without its private keys.

`replaced.crt` is the certificate of the old machine.
"""

import shutil
import sys
from pathlib import Path

from flightmode.pki.authority import CertificateAuthority
from flightmode.pki.revocation import issue_node_certificate, read_revocation_list, revoke_node_certificates

into = Path(sys.argv[1])
home = into / "cluster"
(home / "secrets").mkdir(parents=True, mode=0o700)
authority = CertificateAuthority.create("shop")
authority.save(home / "ca")
issue_node_certificate(authority, home, "ams", "192.0.2.1")
shutil.copy(home / "nodes/ams/tls/node.crt", into / "replaced.crt")
revoke_node_certificates(home, "ams", new_host="192.0.2.2")
read_revocation_list(home)
for key in home.rglob("*.key"):
    key.unlink()
