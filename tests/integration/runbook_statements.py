"""Runs the runbook's own statements on a real PostgreSQL."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg

from flightmode.operations.runbook_lookup import read_runbook_page
from tests.integration.postgres_server import Node

Link = psycopg.AsyncConnection[tuple[Any, ...]]


@asynccontextmanager
async def connected(node: Node, database: str = "postgres") -> AsyncIterator[Link]:
    host, port = str(node.config.socket_dir), node.config.port
    async with await psycopg.AsyncConnection.connect(
        host=host, port=port, user="postgres", dbname=database, autocommit=True
    ) as link:
        yield link


async def follow(link: Link, code: str, block: int = 0, pid: int = 0) -> None:
    """Run the statements of one block of the runbook's text for this code."""
    text = re.findall(r"```sql\n(.*?)```", read_runbook_page(code), re.DOTALL)[block]
    for statement in text.replace("12345", str(pid)).split(";\n")[:-1]:
        await link.execute(statement.encode())
