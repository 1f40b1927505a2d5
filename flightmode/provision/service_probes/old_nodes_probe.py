"""Prints why the cluster that this witness is set up for may be alive.  It runs with the system's own Python.

That cluster may run without this witness's etcd, or may wait for a second machine.
"""

import socket
import ssl
import sys
import tomllib
from collections.abc import Collection
from pathlib import Path

NONE_FOUND = "none found"
DEFAULT_PORTS = {"api_port": 8008, "etcd_peer_port": 2380}
_ANSWER_S = 4.0


def find_sign_of_life(toml: Path, tls_dir: Path, cluster: str, bare_hosts: Collection[str]) -> str:
    """Read this machine's own settings, and call each of their database nodes, except at `bare_hosts`."""
    if not toml.exists():
        return NONE_FOUND
    settings = tomllib.loads(toml.read_text())
    if (name := settings["cluster"]["name"]) != cluster:
        return f"it belongs to the cluster {name}"
    tls = ssl.create_default_context(cafile=tls_dir / "ca.crt")
    tls.load_cert_chain(tls_dir / "node.crt", tls_dir / "node.key")
    for name, node in settings["nodes"].items():
        if node.get("kind") == "witness" or node["host"] in bare_hosts:
            continue
        if any(_is_node_at(tls, node["host"], node.get(key, port)) for key, port in DEFAULT_PORTS.items()):
            return f"its node {name} answers at {node['host']}"
    return NONE_FOUND


def _is_node_at(tls: ssl.SSLContext, host: str, port: int) -> bool:
    """Only the cluster's certificate counts: the provider may have given the address to a stranger."""
    try:
        with socket.create_connection((host, port), _ANSWER_S) as link, tls.wrap_socket(link, server_hostname=host):
            return True
    except OSError:
        return False


if __name__ == "__main__":
    print(find_sign_of_life(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3], sys.argv[4:]))
