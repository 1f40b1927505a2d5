"""Turns one node's probes into what it publishes: how long each address has had its result."""

import math
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.model.web.entry import AddressProbe

EVERY_S: Final = 3.0
"""The time between two probes of an address, and the time-out of each."""
_QUIET_EVERY_S: Final = 15.0
_DECIDED_S: Final = 20.0
"""This long after `after_s`, a new holder of the duty has acted too."""


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The outcome of one probe."""

    is_healthy: bool
    evidence: str = ""
    is_reached: bool = False


UNCHECKED: Final = ProbeResult(False, "no application has answered its checks yet", True)
"""Until its first check ends, HAProxy only assumes that an application runs."""


class ProbeStreaks:
    """The current run of equal results, for each address."""

    def __init__(self) -> None:
        self._since_s: dict[tuple[str, bool], float] = {}
        self._ended_s = -math.inf

    def add_round(
        self, results: Mapping[str, ProbeResult | None], began_s: float, ended_s: float
    ) -> tuple[AddressProbe, ...]:
        """Add a round of probes.  None stands for an address to which this node has no route.

        `UNCHECKED` continues an address's streak, and begins none.
        """
        if ended_s - self._ended_s > 3 * EVERY_S:
            # A node that was frozen knows nothing about that time.
            self._since_s = {}
            began_s = max(began_s, ended_s - EVERY_S)
        self._ended_s = ended_s
        last = self._since_s
        self._since_s = {}
        looks = []
        for address, probed in results.items():
            result = probed if probed != UNCHECKED else _continue_streak(address, last)
            if result is None:
                continue
            key = address, result.is_healthy
            since_s = last.get(key, began_s)
            self._since_s[key] = since_s
            # One slow success must not pass for a streak.
            for_s = round((began_s if result.is_healthy else ended_s) - since_s, 2)
            looks.append(AddressProbe(address, result.is_healthy, for_s, result.evidence, result.is_reached))
        return tuple(looks)


def _continue_streak(address: str, streaks: Container[tuple[str, bool]]) -> ProbeResult | None:
    if (address, True) in streaks:
        return ProbeResult(True)
    return UNCHECKED if (address, False) in streaks else None


def has_recent_failure(looks: tuple[AddressProbe, ...], after_s: float) -> bool:
    """Whether an address has begun to fail so recently that every second counts."""
    return any(not look.is_healthy and look.for_s < after_s + _DECIDED_S for look in looks)


def should_publish(
    looks: tuple[AddressProbe, ...], last: tuple[AddressProbe, ...], ago_s: float, after_s: float
) -> bool:
    """Whether to publish these results.  An idle cluster writes to etcd rarely."""
    results = [(look.address, look.is_healthy) for look in looks]
    last_results = [(look.address, look.is_healthy) for look in last]
    is_young = any(look.for_s < after_s + _DECIDED_S for look in looks)
    return results != last_results or is_young or ago_s >= _QUIET_EVERY_S
