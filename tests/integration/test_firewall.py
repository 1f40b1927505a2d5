"""Which clients reach which port of a node, under the rules that `provision` loads there.

etcd also refuses an application's certificate (`test_etcd_guard`),
but here no client gets that far.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from flightmode.config import Config, parse_config
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.lab.run_commands import run
from flightmode.provision.desired.nftables import render_node_firewall
from tests.wait import until

MISSING = NamespaceLab.unavailable_reason()
NODE, *PEERS = NODES
STRANGER = "stranger"
ETCD, RAFT, HEARTBEATS, POSTGRES, API = 2379, 2380, 8009, 5432, 8008
PORTS = (ETCD, RAFT, HEARTBEATS, POSTGRES, API)

pytestmark = [
    pytest.mark.integration,
    pytest.mark.hosts,
    pytest.mark.skipif(MISSING is not None, reason=str(MISSING)),
    pytest.mark.asyncio(loop_scope="module"),
]

LISTEN = """
import signal, socket, sys
open_ = [socket.create_server(("", int(port))) for port in sys.argv[1:]]
print("listening", flush=True)
signal.pause()
"""
KNOCK = """
import asyncio, json, sys

async def opens(port):
    try:
        async with asyncio.timeout(1.5):
            _, writer = await asyncio.open_connection(sys.argv[1], port)
    except (OSError, TimeoutError):
        return False
    writer.close()
    return True

async def main():
    ports = [int(port) for port in sys.argv[2:]]
    found = await asyncio.gather(*map(opens, ports))
    print(json.dumps([port for port, is_open in zip(ports, found) if is_open]))

asyncio.run(main())
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def lab() -> AsyncIterator[NamespaceLab]:
    """A node that listens on all `PORTS`, its peers, an application's host and a stranger."""
    async with NamespaceLab((*NODES, APP, STRANGER)) as made:
        log = made.scratch_dir / "listen.log"
        ports = map(str, PORTS)
        await made.spawn(NODE, [sys.executable, "-c", LISTEN, *ports], log=log)

        async def listens() -> bool:
            return "listening" in await asyncio.to_thread(log.read_text)

        await until(listens, "it listens")
        yield made


def config_of(lab: NamespaceLab) -> Config:
    nodes = {
        name: {"host": lab.hosts[name].address, "kind": "witness" if name == "wit" else "database"} for name in NODES
    }
    apps = {APP: {"host": lab.hosts[APP].address}}
    return parse_config(
        render_sample_config({"cluster": {"name": "main"}, "nodes": nodes, "provision": {"apps": apps}})
    )


async def reached(lab: NamespaceLab, host: str) -> list[int]:
    """Return the node's ports to which a program on that host can connect."""
    argv = [sys.executable, "-c", KNOCK, lab.hosts[NODE].address, *map(str, PORTS)]
    found: list[int] = json.loads(await asyncio.to_thread(run, [*lab.command_prefix(host), *argv]))
    return found


async def test_an_application_s_host_reaches_neither_port_of_etcd(lab: NamespaceLab) -> None:
    assert await reached(lab, APP) == list(PORTS), "nothing but the rules closes a port"
    rules = render_node_firewall(config_of(lab), NODE)
    run([*lab.command_prefix(NODE), "nft", "-f", "-"], stdin=rules)
    assert await reached(lab, APP) == [POSTGRES, API]
    assert await reached(lab, STRANGER) == [API], "where its certificates guard it"
    for peer in PEERS:
        assert await reached(lab, peer) == list(PORTS)
