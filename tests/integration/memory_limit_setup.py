"""Gives a server the limit on memory of a node of 1 GB."""

import os
import re
from dataclasses import replace
from pathlib import Path

import psutil

from flightmode.postgres.server import PostgresServer
from tests.integration.postgres_server import Node
from tests.wait import until

LIMIT = str(180 << 20)
GREEDY = "SELECT length(repeat('x', n)) FROM generate_series(300000000, 300000000) n"


def read_limit(pid: int) -> str:
    return str(re.findall(r"Max data size +(\w+)", Path(f"/proc/{pid}/limits").read_text())[0])


async def observe_as_small_node(node: Node, *, limits_memory: bool = True) -> None:
    """The agent is PostgreSQL's user, and prlimit(2) compares the caller's real ids."""
    config = replace(node.config, memory_mb=960 - (psutil.swap_memory().total >> 20), limits_memory=limits_memory)

    async def observe() -> str:
        server = PostgresServer(config)
        await node.observe(server)
        await server.close()
        return read_limit(node.backends("checkpointer")[0].pid)

    uid, gid = os.getuid(), os.getgid()
    os.setresgid(config.gid, -1, -1)
    os.setresuid(config.uid, -1, -1)
    try:
        await until(observe, "the limit", equals=LIMIT if limits_memory else "unlimited")
    finally:
        os.setresuid(uid, -1, -1)
        os.setresgid(gid, -1, -1)
