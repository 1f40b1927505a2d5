"""Validates a node's certificate at the start of its agent."""

from typing import TYPE_CHECKING, NamedTuple

from flightmode import pki
from flightmode.config import locations_of

if TYPE_CHECKING:
    from flightmode.config import Config


class CertificateEnds(NamedTuple):
    """When a node's certificate and its CA expire.  Unpickling it loads no certificate library."""

    own_wall_s: float
    authority_wall_s: float


def check_node_certificate(config: "Config", node: str) -> CertificateEnds:
    """Validate the certificate and its key.  Raises FileMissing, FileUnsafe, CertificateInvalid."""
    found = pki.check_certificate(locations_of(config, node).tls_dir, "node")
    return CertificateEnds(found.expires_wall_s, found.authority_expires_wall_s)
