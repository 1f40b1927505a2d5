"""Directories for the servers of a test. If the test fails, their logs are kept."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from bench.harness import postgres_servers
from flightmode.demo.lab.lab_interface import Lab
from tests.failure_logs import keep_logs


@contextmanager
def room(prefix: str) -> Iterator[Path]:
    """A temporary directory for single servers and proxies."""
    with postgres_servers.room(prefix) as base, keep_logs(base):
        yield base


@asynccontextmanager
async def with_logs[AnyLab: Lab](lab: AnyLab) -> AsyncIterator[AnyLab]:
    """Enter the lab of a whole cluster."""
    async with lab:
        with keep_logs(lab.scratch_dir):
            yield lab
