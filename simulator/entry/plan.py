"""The faults of one run, chosen by a seed."""

import random
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

NODES: Final = ("ams", "fra", "wit")
QUIET_S: Final = 100.0
"""The time before the first fault."""


class Kind(StrEnum):
    """What goes wrong, for the duration of a fault."""

    POWER = "power"
    """The machine is off, with its entry, its steward and its member of etcd."""
    ENTRY = "entry"
    """Its HAProxy refuses connections."""
    APPLICATION = "application"
    """The application fails on all machines.  The entries notice its return seconds apart."""
    ROUTE = "route"
    """One node can't reach one entry."""
    BLIND = "blind"
    """One node can't reach any entry."""
    PARTITION = "partition"
    """One node can't reach etcd.  It still reaches the provider."""
    ETCD = "etcd"
    ETCD_ANSWERS = "etcd answers"
    """Half of etcd's answers are lost."""
    FREEZE = "freeze"
    """One steward stands still, and later goes on where it was."""
    PROVIDER = "provider"
    LATE = "late"
    """The provider's answers are lost, and the changes take effect up to 50 seconds later."""
    DRAIN = "drain"


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault.  `node` and `machine` say where, as far as its kind needs them."""

    kind: Kind
    from_s: float
    for_s: float
    node: str = "ams"
    machine: str = "ams"

    @property
    def until_s(self) -> float:
        return self.from_s + self.for_s


@dataclass(frozen=True, slots=True)
class Plan:
    """One run."""

    seed: int
    faults: tuple[Fault, ...]
    machines: tuple[str, ...] = ("ams", "fra")
    compares: bool = False
    """Whether the provider has compare-and-swap."""
    domains: int = 1
    skew_s: float = 0.0
    """How far the witness' wall clock is ahead."""
    floats: bool = False
    """Whether the site has a floating address in place of a DNS provider."""
    preflights_s: tuple[float, ...] = ()
    """When `preflight` asks for a trial of a failover at all domains."""


def single_fault(seed: int) -> Plan:
    """Plan the loss of one entry in a quiet cluster, at any phase of the stewards' rounds."""
    chance = random.Random(seed)
    machines = chance.choice((("ams", "fra"), ("web1", "web2")))
    kind, machine = chance.choice((Kind.POWER, Kind.POWER, Kind.ENTRY)), chance.choice(machines)
    fault = Fault(kind, QUIET_S + chance.uniform(0, 30), 40.0, machine=machine)
    return Plan(seed, (fault,), machines, chance.random() < 0.5)


def many_faults(seed: int) -> Plan:
    """Plan five minutes of overlapping faults."""
    chance = random.Random(seed)
    machines = chance.choice((("ams", "fra"), ("ams", "fra"), ("web1", "web2", "fra")))
    kinds = (*Kind, Kind.POWER, Kind.ENTRY, Kind.ENTRY, Kind.ENTRY, Kind.LATE, Kind.LATE)
    faults = tuple(
        Fault(
            chance.choice(kinds),
            QUIET_S + chance.uniform(0, 300),
            chance.choice((5, 20, 25, 40, 90, 240)) * chance.uniform(0.8, 1.2),
            chance.choice(NODES),
            chance.choice(machines),
        )
        for _ in range(chance.randint(2, 10))
    )
    skew_s = chance.choice((0.0, 0.0, -300.0, 300.0))
    plan = Plan(seed, faults, machines, chance.random() < 0.3, chance.choice((1, 1, 2)), skew_s)
    # Just before a fault, so that it can hit the trial.
    moments_s = (each.from_s - chance.uniform(0, 6) for each in faults if chance.random() < 0.3)
    return replace(plan, preflights_s=tuple(sorted(moments_s)))
