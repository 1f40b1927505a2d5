"""Notices that a node has revoked a certificate which the operator's directory still takes for valid.  Pure."""

from typing import Final

from flightmode.errors import DirectoryOutdated
from flightmode.pki.revoked_serials import REVOKED
from flightmode.provision.desired_state import ETC, DesiredHost

REVOKED_ON_HOST: Final = f"{ETC}/secrets/{REVOKED}"


def refuse_missed_revocation(host: DesiredHost, held: bytes) -> None:
    """Raise DirectoryOutdated if `held`, the host's list, has a number that it would lose.

    Such a directory would open etcd to the old disk again, and give the new machine the revoked certificate.
    """
    wanted = next((file.content for file in host.files if file.path == REVOKED_ON_HOST), b"")
    if {*held.split()} - {*wanted.split()}:
        raise DirectoryOutdated(
            f"this copy of the cluster's directory has missed the replacement of a node: {REVOKED_ON_HOST} "
            f"on {host.name} has a line that secrets/{REVOKED} lacks.\n"
            "Replace this directory with the copy that replaced the node. If that copy is lost, "
            "run `flightmode regain` as root on a database node that has this line."
        )
