"""Judges each entry's address by the probes of all nodes."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.entry import Look, Probes, Site

FRESH_S: Final = 40.0
"""Older probes don't count.  A node publishes its probes at least each 15 seconds."""
VOTES: Final = 2
"""A node that sees a failure alone may be the one with the fault."""


@dataclass(frozen=True, slots=True)
class Health:
    """What the nodes see at one address."""

    address: str
    machine: str
    looks: tuple[tuple[str, Look], ...]
    """Each with the name of its node."""

    def failing(self, for_s: float = 0.0) -> tuple[str, ...]:
        """Return the nodes that have seen it fail for that long."""
        return tuple(n for n, look in self.looks if not look.is_healthy and look.for_s >= for_s)

    def passing(self, for_s: float = 0.0) -> tuple[str, ...]:
        """Return the nodes that have seen it healthy for that long."""
        return tuple(n for n, look in self.looks if look.is_healthy and look.for_s >= for_s)

    def is_down(self, after_s: float) -> bool:
        """Whether two nodes have seen it fail for that long."""
        return len(self.failing(after_s)) >= VOTES

    def is_calm(self, for_s: float) -> bool:
        """Whether two nodes have seen it healthy for that long."""
        return len(self.passing(for_s)) >= VOTES

    @property
    def works(self) -> bool:
        """Whether a node gets through to it now, and no two nodes fail to."""
        return bool(self.passing()) and len(self.failing()) < VOTES

    @property
    def evidence(self) -> str:
        """One node's description of the failure."""
        return next((look.evidence for _, look in self.looks if not look.is_healthy), "")


def health_of(site: Site, probes: Sequence[Probes]) -> dict[str, Health]:
    """Return the health of each address, from fresh probes.

    A node without IPv6 judges a machine's IPv6 address by its IPv4 address, and the other way
    round.  Otherwise a dead machine would keep that address.
    """
    found = {}
    for machine in site.machines:
        for address in machine.addresses:
            looks = ((each.node, _look(each, (address, *machine.addresses))) for each in probes)
            known = tuple((node, look) for node, look in looks if look is not None)
            found[address] = Health(address, machine.name, known)
    return found


def _look(probes: Probes, addresses: Iterable[str]) -> Look | None:
    looks = {each.address: each for each in probes.looks}
    return next((looks[each] for each in addresses if each in looks), None)


class Freshness:
    """Tells which probes are fresh, by when this process saw their records change.

    Wall clocks only count for a record that changed while this process was not looking.
    """

    def __init__(self) -> None:
        self._seen: dict[str, tuple[Probes, float]] = {}
        self._looked_s: float | None = None

    def fresh(self, probes: Sequence[Probes], now_s: float, wall_s: float) -> tuple[Probes, ...]:
        """Return those of the probes, just read from etcd, that count."""
        last_s, self._looked_s = self._looked_s, now_s
        for each in probes:
            if each.node not in self._seen or self._seen[each.node][0] != each:
                since_s = now_s - abs(wall_s - each.wall_s)
                self._seen[each.node] = each, since_s if last_s is None else max(since_s, last_s)
        return tuple(each for each in probes if now_s - self._seen[each.node][1] < FRESH_S)
