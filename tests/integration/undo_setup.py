"""The setup that `test_undo.py` shares with other tests."""

from collections.abc import AsyncIterator

import pytest

from tests.integration.mistakes import Shop, backed_up
from tests.integration.postgres_server import Machine, need


@pytest.fixture
async def shop() -> AsyncIterator[Shop]:
    """Debian 12's pgBackRest knows no later PostgreSQL."""
    need("15")
    async with Machine("15") as machine, backed_up(machine) as made:
        yield made
