"""The stewards' duty `old-data`, with the shipped rule.

The seven days may end at any moment of a run.  So each directory that the rule lets go is noted as deleted,
and is judged again in the next round.
"""

from typing import Any

from flightmode.decide.old_data_expiry import find_expiry_time
from flightmode.model.cluster.member import MemberRecord
from flightmode.store import codec, keys
from simulator.history import Discarded
from simulator.node import CLUSTER
from simulator.world import World

_EVERY_S = 2.0


def start_old_data_expiry(world: World) -> None:
    """Run the rounds after writes to etcd.  A timer would change the order of events in the kept plans."""
    carried_out, due_s = world.etcd.carried_out, 0.0

    def follow_write(*write: Any) -> None:
        nonlocal due_s
        carried_out(*write)
        if world.loop.time() >= due_s:
            due_s = world.loop.time() + _EVERY_S
            _expire_old_data(world)

    world.etcd.carried_out = follow_write


def _expire_old_data(world: World) -> None:
    """Only the live directories count as other copies: a person may delete each kept one."""
    outdated = [(server, *each) for server in world.servers.values() if server.host.up for each in server.outdated]
    if not outdated or world.state is None:
        return
    entries = world.etcd.keys.snapshot(keys.cluster_prefix(CLUSTER)).entries
    records = (
        codec.load_if_readable(MemberRecord, x.value)
        for key, x in entries.items()
        if keys.parse_member_node(CLUSTER, key)
    )
    members = [each for each in records if each is not None]
    for server, rows, source in outdated:
        may_go = find_expiry_time(source, world.state, members, server.host.clock.wall_s()) is not None
        if may_go and (lost := rows.difference(*map(world.rows_of, world.servers.values()))):
            server.discarded(Discarded(world.loop.time(), server.name, "expiry", lost, frozenset()))
