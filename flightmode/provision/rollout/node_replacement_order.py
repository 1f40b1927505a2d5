"""The order in which machines are replaced when a cluster moves.  Pure.

A cluster has three nodes before, between and after the replacements, as the check `check_three_voters`
requires.  The witness is replaced first, by a database node.  So there are three database nodes
until the last replacement, and two complete copies even while one is being cloned.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import product

from flightmode.config.schema import NodeSettings
from flightmode.errors import RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.machine_login import LOGIN_KEYS
from flightmode.model.text.plural import format_count

Nodes = Mapping[str, NodeSettings]


@dataclass(frozen=True, slots=True)
class NodeExchange:
    """The node `out` leaves, and `name` comes in its place."""

    out: str
    name: str
    settings: NodeSettings


def next_exchange(now: Nodes, wanted: Nodes, primary: str) -> NodeExchange | None:
    """Return the next replacement on the way from `now` to `wanted`, or None if none is left.

    The primary is replaced last, so that the writes move only once.  Raises RequestWrong.
    """
    for name in now.keys() & wanted.keys():
        if now[name].model_dump(exclude={*LOGIN_KEYS}) != wanted[name].model_dump(exclude={*LOGIN_KEYS}):
            text = f"{name} would change its machine or kind: give the new node a different name"
            raise RequestWrong(text, hint="flightmode move --help")
    leave = [name for name in now if name not in wanted]
    come = [name for name in wanted if name not in now]
    if len(leave) != len(come):
        raise RequestWrong(
            f"{format_count(len(leave), 'node')} would leave and {len(come)} would join: a cluster has three nodes"
        )
    exchanges = [NodeExchange(out, name, wanted[name]) for out, name in product(leave, come)]
    allowed = [each for each in exchanges if _count_databases_after(now, each) >= 2]
    return min(allowed, key=lambda each: (each.out == primary, -_count_databases_after(now, each)), default=None)


def _count_databases_after(now: Nodes, exchange: NodeExchange) -> int:
    """How many database nodes there are after it."""
    after = [settings for name, settings in now.items() if name != exchange.out]
    return sum(each.kind is NodeKind.DATABASE for each in (*after, exchange.settings))
