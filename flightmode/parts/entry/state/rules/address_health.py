"""Judges each entry's address by the probes of all nodes."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.web.entry import AddressProbe, EntryProbes, EntrySite

FRESH_S: Final = 40.0
"""Older probes don't count.  A node publishes its probes at least each 15 seconds."""
VOTES: Final = 2
"""A node that sees a failure alone may be the one with the fault."""


@dataclass(frozen=True, slots=True)
class AddressHealth:
    """What the nodes see at one address."""

    address: str
    machine: str
    looks: tuple[tuple[str, AddressProbe], ...]
    """Each with the name of its node."""

    def nodes_seeing_failure(self, for_s: float = 0.0) -> tuple[str, ...]:
        """Return the nodes that have seen it fail for that long."""
        return tuple(node for node, look in self.looks if not look.is_healthy and look.for_s >= for_s)

    def nodes_seeing_success(self, for_s: float = 0.0) -> tuple[str, ...]:
        """Return the nodes that have seen it healthy for that long."""
        return tuple(node for node, look in self.looks if look.is_healthy and look.for_s >= for_s)

    def is_down(self, after_s: float) -> bool:
        """Whether two nodes have seen it fail for that long."""
        return len(self.nodes_seeing_failure(after_s)) >= VOTES

    def is_stably_healthy(self, for_s: float) -> bool:
        """Whether two nodes have seen it healthy for that long."""
        return len(self.nodes_seeing_success(for_s)) >= VOTES

    @property
    def works(self) -> bool:
        """Whether a node gets through to it now, and no two nodes fail to."""
        return bool(self.nodes_seeing_success()) and len(self.nodes_seeing_failure()) < VOTES

    @property
    def failure_description(self) -> str:
        """One node's description of the failure."""
        return next((look.evidence for _, look in self.looks if not look.is_healthy), "")


def health_by_address(site: EntrySite, probes: Sequence[EntryProbes]) -> dict[str, AddressHealth]:
    """Return the health of each address, from fresh probes.

    A node without IPv6 judges a machine's IPv6 address by its IPv4 address, and the other way
    round.  Otherwise a dead machine would keep that address.
    """
    health = {}
    for machine in site.machines:
        for address in machine.addresses:
            looks = (
                (node_probes.node, _find_probe_result(node_probes, (address, *machine.addresses)))
                for node_probes in probes
            )
            known = tuple((node, look) for node, look in looks if look is not None)
            health[address] = AddressHealth(address, machine.name, known)
    return health


def _find_probe_result(probes: EntryProbes, addresses: Iterable[str]) -> AddressProbe | None:
    looks = {look.address: look for look in probes.looks}
    return next((looks[address] for address in addresses if address in looks), None)


class ProbeFreshness:
    """Tells which probes are fresh, by when this process saw their records change.

    Wall clocks only count for a record that changed while this process was not looking.
    """

    def __init__(self) -> None:
        self._seen: dict[str, tuple[EntryProbes, float]] = {}
        self._looked_s: float | None = None

    def filter_fresh(self, probes: Sequence[EntryProbes], now_s: float, wall_s: float) -> tuple[EntryProbes, ...]:
        """Return those of the probes, just read from etcd, that count."""
        last_s = self._looked_s
        self._looked_s = now_s
        for node_probes in probes:
            if node_probes.node not in self._seen or self._seen[node_probes.node][0] != node_probes:
                since_s = now_s - abs(wall_s - node_probes.wall_s)
                self._seen[node_probes.node] = node_probes, since_s if last_s is None else max(since_s, last_s)
        return tuple(node_probes for node_probes in probes if now_s - self._seen[node_probes.node][1] < FRESH_S)
