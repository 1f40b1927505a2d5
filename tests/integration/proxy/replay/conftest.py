"""The tests of a file share a server. Each gets a fresh schema, link and proxy."""

from collections.abc import Iterator

import pytest

from bench.harness.postgres_servers import Server
from tests.integration.proxy.replay.rig import Rig, primary, rigged


@pytest.fixture(scope="module")
def major() -> str:
    """The version of PostgreSQL. `ON_SEVERAL_MAJORS` overrides it."""
    return "15"


@pytest.fixture(scope="module")
def wal_level() -> str:
    return "replica"


@pytest.fixture(scope="module")
def server(major: str, wal_level: str) -> Iterator[Server]:
    with primary(major, wal_level) as made:
        yield made


@pytest.fixture
def rig(server: Server) -> Iterator[Rig]:
    with rigged(server) as made:
        yield made
