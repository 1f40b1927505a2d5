"""The setup that `test_cli_on_a_cluster.py` shares with other tests."""

from flightmode.demo.cluster.host_names import NODES
from tests.integration.live_cluster import Live


async def misses(person: Live, leader: str, words: str) -> None:
    """Wait until each other node reports the leader as silent, since a command may ask any.

    A node may read the leader's last record only once etcd has a quorum again.
    The leader then looks alive to that node for a moment.
    """
    for node in sorted({*NODES} - {leader}):
        await person.tells(f"the primary {leader}{words}", node=node, exits=1)
