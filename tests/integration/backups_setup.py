"""The setup that `test_backups.py` shares with other tests."""

import os
from typing import Any

import psycopg
import pytest

from flightmode.backups.pgbackrest import commands
from flightmode.config import locations_of
from flightmode.operations.backups.list_and_request import fetch_backups
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import load_cluster_dir
from hosts.pgbackrest import NEWEST_BIN_DIR
from tests.integration.live_cluster import Live, Ran
from tests.wait import until


def use_newest_pgbackrest(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give this process and the nodes that it starts a pgBackRest that knows every PostgreSQL."""
    if not (NEWEST_BIN_DIR / "pgbackrest").exists():
        missing = pytest.fail if os.environ.get("CI") else pytest.skip
        missing("the newest pgBackRest is not unpacked: python -m hosts.pgbackrest")
    monkeypatch.setenv("PATH", str(NEWEST_BIN_DIR), prepend=os.pathsep)
    monkeypatch.setitem(commands._ENVIRONMENT, "PATH", os.environ["PATH"])


async def backed_up(live: Live) -> Any:
    """Wait until there is at least one backup, and return the listing."""
    return await listed(live, lambda found: found["newest_wall_s"] is not None, "a first backup")


def set_writable(live: Live, writable: bool) -> None:
    """Allow or refuse writes to the backup storage.

    Closing the top directory is not enough: the nodes of a lab may read and enter any directory.
    """
    for folder, _, _ in os.walk(live.cluster.directory / "repository"):
        os.chmod(folder, 0o700 if writable else 0o500)


async def listed(live: Live, holds: Any, what: str, within_s: float = 90.0) -> Any:
    """Wait until `holds` accepts the output of `flightmode backup list --json`, and return it."""
    here = load_cluster_dir(live.toml)

    async def asked() -> Any:
        async with operator_client(here, here.find_operator_cert(None, None)) as cluster:
            return await fetch_backups(cluster)

    async def typed() -> Any:
        ran = await live.types("backup", "list", "--json")
        assert ran.out, ran.err
        return ran.json

    await until(asked, what, within_s, holds=holds)
    return await until(typed, what, within_s, holds=holds)


async def by_superuser(live: Live, node: str, *queries: str) -> None:
    """Run the queries as the superuser, over the node's Unix socket."""
    where = locations_of(live.cluster.config, node).socket_dir
    port = live.cluster.config.nodes[node].postgres_port
    async with await psycopg.AsyncConnection.connect(
        host=str(where), port=port, user="postgres", dbname="postgres", autocommit=True
    ) as link:
        for each in queries:
            await link.execute(each.encode())


async def restored(live: Live, node: str, *words: str) -> Ran:
    ran = await live.types("restore", "--node", node, *words, "--json", within_s=120)
    assert ran.status == 0, f"{ran.err}\n{live.log(node, 'steward')}"
    return ran
