"""Decides which machine holds the floating address, and which machines announce an anycast one."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from flightmode.model.web.entry import EntryMachine, EntryProbes, EntryRequests, EntrySite, dns_record_type
from flightmode.model.web.floating_address import FloatingAddressMove, FloatingRecord
from flightmode.parts.entry.state.rules.address_health import VOTES, AddressHealth, health_by_address

_MOST_MOVES: Final = 20
SOON_S: Final = 10.0
IDLE_EVERY_S: Final = 600.0
_RETRY_S: Final = 2.0, 30.0


def health_by_machine(site: EntrySite, probes: Sequence[EntryProbes]) -> dict[str, AddressHealth]:
    """Return each machine's health, at its own address of the floating address's family."""
    assert site.floating is not None
    health = health_by_address(site, probes)
    kind = dns_record_type(site.floating.address)
    return {
        machine.name: health[min(machine.addresses, key=lambda address: dns_record_type(address) != kind)]
        for machine in site.machines
    }


def choose_next_holder(
    health: Mapping[str, AddressHealth], requests: EntryRequests, holder: str, after_s: float
) -> tuple[str, str] | None:
    """Return the machine that the address must move to, and why.  None: it stays.

    No machine is preferred, so the address does not return to one that has recovered.  It only
    moves to a machine that works, so it stays when the application fails everywhere.
    """
    drained = {drain.machine for drain in requests.drains}
    others = [other for other in health.values() if other.machine != holder and other.works]
    others.sort(key=lambda other: (other.machine in requests.withdrawn_machines, other.machine in drained))
    stable = [
        other
        for other in others
        if other.is_stably_healthy(after_s) and other.machine not in requests.withdrawn_machines
    ]
    holder_health = health.get(holder)
    if holder_health is None:
        spares = stable
        why = f"{holder} is no longer an entry" if holder else "it is the first healthy entry"
    elif holder_health.is_down(after_s):
        # The entries recover some seconds apart after a failure everywhere.  So one node must have
        # seen both things for the whole time.  A drained machine is better than a dead one.
        failing = holder_health.nodes_seeing_failure(after_s)
        spares = [other for other in others if set(other.nodes_seeing_success(after_s)) & set(failing)]
        why = f"{' and '.join(failing)} saw {holder} fail for {after_s:g} s: {holder_health.failure_description}"
    else:
        spares = stable if holder in requests.withdrawn_machines else []
        why = f"{holder} is drained"
    return (spares[0].machine, why) if spares else None


def explain_dead_address(site: EntrySite, probes: Sequence[EntryProbes], holder: str, for_s: float) -> str:
    """Return why the site's address fails although its holder works, or "" if it does not.

    A node that is an entry machine has the address itself, so its probe says nothing.  Often only
    the witness is left.  Its probe counts, because it does reach the holder's own address.  Without
    a `holder`, as for anycast, any machine stands for it.
    """
    assert site.floating is not None
    address = site.floating.address
    own = health_by_machine(site, probes)
    holders = [health for name, health in own.items() if holder in ("", name)]
    reach = {node for health in holders for node in health.nodes_seeing_success(for_s)} - own.keys()
    looks = [
        (node_probes.node, look) for node_probes in probes if node_probes.node in reach for look in node_probes.looks
    ]
    looks = [(node, look) for node, look in looks if look.address == address]
    address_health = AddressHealth(address, holder, tuple(looks))
    return (
        address_health.failure_description
        if looks and len(address_health.nodes_seeing_failure(for_s)) >= min(VOTES, len(looks))
        else ""
    )


def hook_interval_s(record: FloatingRecord, steady_s: float, *, is_unanswered: bool) -> float:
    """Return the time between two calls of the hook.

    `steady_s` is how long the calls have had the same outcome, so the pauses double.  A call that
    succeeded is repeated too: an earlier call for another machine may reach the provider late.
    """
    least_s = SOON_S
    most_s = IDLE_EVERY_S
    if record.problem or not record.holder:
        least_s, most_s = _RETRY_S
    elif is_unanswered:
        most_s = 3 * SOON_S
    return min(max(steady_s, least_s), most_s)


def confirm_holder(record: FloatingRecord, wall_s: float) -> FloatingRecord:
    """Return the record after the hook has seen the address on the wanted machine."""
    move = () if record.holder else (FloatingAddressMove(wall_s, record.node, record.wanted, record.why),)
    return replace(
        record,
        holder=record.wanted,
        seen_wall_s=wall_s,
        problem="",
        problem_wall_s=0.0,
        moves=(*record.moves, *move)[-_MOST_MOVES:],
    )


def should_announce(machine: str, machines: Sequence[EntryMachine], requests: EntryRequests) -> bool:
    """Whether a machine whose HAProxy runs announces the anycast address.

    The application does not count: if it fails everywhere, customers get the maintenance page.
    If all machines are drained, all announce.
    """
    withdrawn = requests.withdrawn_machines
    return machine not in withdrawn or all(listed.name in withdrawn for listed in machines)
