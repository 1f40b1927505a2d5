"""The setup that `test_major_directories.py` shares with other tests."""

from flightmode.model.postgres.postgres_state import PostgresRunState
from tests.integration.postgres_server import Node


async def promote(node: Node) -> None:
    await node.server.detach()
    await node.server.promote()
    await node.until("it is promoted", lambda seen: seen.run is PostgresRunState.PRIMARY)
