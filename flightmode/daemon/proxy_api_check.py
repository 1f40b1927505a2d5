"""Checks that this machine's proxy can learn the leader from every node's API.

Run with `python -m`.

It uses the proxy's own files, prints a line for each node that fails, and then `end`.
`flightmode upgrade` runs it before it closes etcd to the application machines.
"""

import asyncio
import os
import time
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.derived_values import api_url
from flightmode.errors import StoreUnknown
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import client_context
from flightmode.signals import reset_signals
from flightmode.store import keys
from flightmode.store.etcd import EtcdStore

_DEADLINE_S = 5.0
_TOML = Path(os.environ.get("FLIGHTMODE_CONFIG", "/etc/flightmode/flightmode.toml"))


async def list_unreachable_nodes(config: Config, tls: Path) -> list[str]:
    """Each node that does not answer this machine, and why."""
    found = await asyncio.gather(*(_probe_node_api(config, tls, name) for name in config.nodes))
    return [each for each in found if each is not None]


async def _probe_node_api(config: Config, tls: Path, name: str) -> str | None:
    url, context = api_url(config, name), client_context(tls, "client")
    store = EtcdStore((url,), context, clock=time.monotonic, deadline_s=_DEADLINE_S)
    try:
        await store.read(keys.cluster_prefix(config.cluster.name))
    except StoreUnknown as failure:
        return f"{name} does not report the leader: {failure.message}"
    finally:
        await store.close()
    return None


def main() -> None:
    config = load_cluster_dir(_TOML).config
    for words in asyncio.run(list_unreachable_nodes(config, config.tls.directory)):
        print(words)
    print("end")


if __name__ == "__main__":
    reset_signals()
    main()
