"""The promises about the DNS records, checked against the true history of a run."""

from collections.abc import Callable, Iterator
from typing import Final

from simulator.entry.plan import NODES, Kind
from simulator.entry.world import World, Write

SINGLE_S: Final = 20.0
"""A dead address leaves within this time, if nothing else is wrong."""
TROUBLED_S: Final = 120.0
"""Otherwise it leaves within this time after the other faults end: a late call must be over."""
RETURNS_S: Final = 1100.0
"""After this time without a fault, even an address that has flapped is back."""
_AFTER_S: Final = 15.0
_CALM_S: Final = 60.0
_OTHER: Final = tuple(each for each in Kind if each not in (Kind.POWER, Kind.ENTRY))


def violations(world: World) -> list[str]:
    """Return each broken promise."""
    return [text for checker in CHECKERS for text in checker(world)]


def never_no_address(world: World) -> Iterator[str]:
    for each in world.writes:
        if not each.left:
            yield f"E1: {each.name} has no address at {each.at_s:.1f} s"


def no_dead_address(world: World) -> Iterator[str]:
    limit_s = SINGLE_S if len(world.plan.faults) == 1 else TROUBLED_S
    for name in world.zone:
        for address, machine in world.site.machine_by_address.items():
            for fault in world.plan.faults:
                for since_s in (fault.from_s, fault.until_s):
                    at_s = since_s + limit_s
                    is_due = _always(since_s, at_s, lambda s, m=machine: _must_leave(world, m, s))
                    if is_due and address in _published(world, name, at_s):
                        yield f"E2: the dead {machine} is still in {name} at {at_s:.1f} s"


def _must_leave(world: World, machine: str, at_s: float) -> bool:
    others_live = any(not world.is_dead(each, at_s) for each in world.plan.machines)
    is_calm = not world.faults(*_OTHER, at_s=at_s) and any(world.has_etcd(n, at_s) for n in NODES)
    return world.is_dead(machine, at_s) and others_live and is_calm


def no_false_removal(world: World) -> Iterator[str]:
    """Two nodes saw it fail, and not only because the application did.  Probes are 40 s fresh."""
    for each in world.writes:
        machine, recent = (
            world.site.machine_by_address[each.address],
            _moments(each.sent_s - 60, each.sent_s),
        )
        if each.adds or _was_drained(world, machine, each) or _was_tried(world, each):
            continue
        results = {n: [world.result(n, machine, s) for s in recent] for n in NODES}
        blamed = [
            node
            for node, found in results.items()
            if any(one is None or not (one.is_healthy or one.is_reached) for one in found)
        ]
        is_mixed = any(world.faults(Kind.APPLICATION, at_s=s) for s in recent) and bool(blamed)
        failed_s = max(sum(one is None or not one.is_healthy for one in r) for r in results.values())
        # Probes are 3 s apart, and a lost one ends 3 s later.
        if (len(blamed) < 2 and not is_mixed) or failed_s < _AFTER_S - 4:
            yield f"E3: the healthy {machine} was removed from {each.name} at {each.at_s:.1f} s"


def _was_tried(world: World, write: Write) -> bool:
    """Whether it is the one removal at its name that the latest `preflight` may make."""
    asked_s = max((s for s in world.plan.preflights_s if s <= write.sent_s), default=None)
    return (
        asked_s is not None
        and write.is_trial
        and not any(
            each.is_trial and each.name == write.name and asked_s + 6 < each.sent_s < write.sent_s
            for each in world.writes
        )
    )


def a_trial_leaves_a_working_address(world: World) -> Iterator[str]:
    """Probes are 40 s fresh at worst, so a later death can't be known."""
    for each in (one for one in world.writes if one.is_trial):
        machines, recent = (
            [world.site.machine_by_address[e] for e in each.left],
            _moments(each.sent_s - 45, each.sent_s),
        )
        if not any(not world.is_dead(machine, s) for machine in machines for s in recent):
            yield f"E7: a trial left only dead addresses in {each.name} at {each.at_s:.1f} s"


def _was_drained(world: World, machine: str, write: Write) -> bool:
    recent = _moments(write.sent_s - 6, write.sent_s)
    return any(f.machine == machine for s in recent for f in world.faults(Kind.DRAIN, at_s=s))


def a_return_waits(world: World) -> Iterator[str]:
    """After a single fault, the address is back after a calm minute, and not before."""
    if len(world.plan.faults) == 1:
        (fault,) = world.plan.faults
        for each in world.writes:
            if each.adds and fault.from_s < each.at_s < fault.until_s + _CALM_S:
                yield f"E4: {each.address} returned at {each.at_s:.1f} s, before a calm minute"


def all_return(world: World) -> Iterator[str]:
    quiet_s = world.loop.now_s - max(each.until_s for each in world.plan.faults)
    if quiet_s >= (_CALM_S + 25 if len(world.plan.faults) == 1 else RETURNS_S):
        for name, values in world.zone.items():
            if values != set(world.site.machine_by_address):
                yield f"E5: {name} only has {sorted(values)} after {quiet_s:.0f} quiet seconds"


def no_change_without_etcd(world: World) -> Iterator[str]:
    for each in world.writes:
        if not any(world.has_etcd(each.node, s) for s in _moments(each.sent_s - 5, each.sent_s)):
            yield f"E6: {each.node} sent a change at {each.sent_s:.1f} s, without etcd"


def _published(world: World, name: str, at_s: float) -> frozenset[str]:
    earlier = [each.left for each in world.writes if each.name == name and each.at_s <= at_s]
    return earlier[-1] if earlier else frozenset()


def _moments(from_s: float, until_s: float) -> list[float]:
    return [until_s - ago_s for ago_s in range(int(until_s - from_s) + 1)]


def _always(from_s: float, until_s: float, holds: Callable[..., bool]) -> bool:
    return all(holds(at_s) for at_s in _moments(from_s + 0.001, until_s)) and holds(from_s + 0.001)


CHECKERS: Final = (
    never_no_address,
    no_dead_address,
    no_false_removal,
    a_trial_leaves_a_working_address,
    a_return_waits,
    all_return,
    no_change_without_etcd,
)
