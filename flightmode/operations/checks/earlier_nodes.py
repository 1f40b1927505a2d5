"""Looks for nodes of this directory that still run at addresses which flightmode.toml no longer has."""

import asyncio
import ssl
from pathlib import Path
from typing import Final

from cryptography import x509

from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.revoked_serials import REVOKED, read_serials
from flightmode.remote.known_hosts import list_known_hosts

_ANSWER_S: Final = 3.0


async def find_earlier_nodes(cluster_dir: ClusterDir) -> list[str]:
    """Return the addresses of known_hosts whose API shows a valid certificate of this cluster."""
    home, nodes = cluster_dir.home, cluster_dir.config.nodes
    current = {canonical_host(cluster_dir.host_of(name)) for name in cluster_dir.machines}
    earlier = {*map(canonical_host, list_known_hosts(cluster_dir.known_hosts))} - current
    places = [(host, port) for host in earlier for port in {each.api_port for each in nodes.values()}]
    authority = home / "nodes" / next(iter(nodes)) / "tls" / "ca.crt"
    serials = await asyncio.gather(*(asyncio.to_thread(_fetch_serial, each, authority) for each in places))
    void = {None, *read_serials(home / "secrets" / REVOKED)}
    return sorted({host for (host, _), serial in zip(places, serials, strict=True) if serial not in void})


def _fetch_serial(place: tuple[str, int], authority: Path) -> int | None:
    """Only the cluster's certificate counts, because the provider may have given the address to a stranger."""
    try:
        shown = ssl.get_server_certificate(place, ca_certs=str(authority), timeout=_ANSWER_S)
    except OSError, UnicodeError:
        return None
    return x509.load_pem_x509_certificate(shown.encode()).serial_number
