"""The setup that `test_postgres_replication.py` shares with other tests."""

from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState, PostgresView
from tests.integration.postgres_server import Node


async def promoted(node: Node) -> PostgresView:
    """Promote as the agent does: detach, wait for the receiver's end, promote and prepare."""
    await detached(node)
    await node.server.promote()
    seen = await node.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await node.server.prepare_primary(tuple(peer.name for peer in node.config.peers))
    return seen


async def detached(node: Node) -> PostgresView:
    await node.server.detach()
    return await node.until("no receiver is left", lambda seen: seen.receiver is None and seen.following is None)


async def follows_again(node: Node, leader: Node) -> PostgresView:
    await node.start(PostgresRole.STANDBY, leader)
    return await node.until("it streams", lambda seen: bool(seen.receiver and seen.receiver.streaming))
