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
            self._since_s, began_s = {}, max(began_s, ended_s - EVERY_S)
        self._ended_s, last, self._since_s = ended_s, self._since_s, {}
        looks = []
        for address, found in results.items():
            each = found if found != UNCHECKED else _continue_streak(address, last)
            if each is None:
                continue
            key = address, each.is_healthy
            self._since_s[key] = since_s = last.get(key, began_s)
            # One slow success must not pass for a streak.
            for_s = round((began_s if each.is_healthy else ended_s) - since_s, 2)
            looks.append(AddressProbe(address, each.is_healthy, for_s, each.evidence, each.is_reached))
        return tuple(looks)


def _continue_streak(address: str, streaks: Container[tuple[str, bool]]) -> ProbeResult | None:
    if (address, True) in streaks:
        return ProbeResult(True)
    return UNCHECKED if (address, False) in streaks else None


def has_recent_failure(looks: tuple[AddressProbe, ...], after_s: float) -> bool:
    """Whether an address has begun to fail so recently that every second counts."""
    return any(not each.is_healthy and each.for_s < after_s + _DECIDED_S for each in looks)


def should_publish(
    looks: tuple[AddressProbe, ...], last: tuple[AddressProbe, ...], ago_s: float, after_s: float
) -> bool:
    """Whether to publish these looks.  An idle cluster writes to etcd rarely."""
    results = [[(each.address, each.is_healthy) for each in some] for some in (looks, last)]
    is_young = any(each.for_s < after_s + _DECIDED_S for each in looks)
    return results[0] != results[1] or is_young or ago_s >= _QUIET_EVERY_S
