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
    health, kind = health_by_address(site, probes), dns_record_type(site.floating.address)
    return {
        each.name: health[min(each.addresses, key=lambda address: dns_record_type(address) != kind)]
        for each in site.machines
    }


def choose_next_holder(
    health: Mapping[str, AddressHealth], requests: EntryRequests, holder: str, after_s: float
) -> tuple[str, str] | None:
    """Return the machine that the address must move to, and why.  None: it stays.

    No machine is preferred, so the address does not return to one that has recovered.  It only
    moves to a machine that works, so it stays when the application fails everywhere.
    """
    drained = {each.machine for each in requests.drains}
    others = [each for each in health.values() if each.machine != holder and each.works]
    others.sort(key=lambda each: (each.machine in requests.withdrawn_machines, each.machine in drained))
    calm = [e for e in others if e.is_stably_healthy(after_s) and e.machine not in requests.withdrawn_machines]
    mine = health.get(holder)
    if mine is None:
        spares = calm
        why = f"{holder} is no longer an entry" if holder else "it is the first healthy entry"
    elif mine.is_down(after_s):
        # The entries recover some seconds apart after a failure everywhere.  So one node must have
        # seen both things for the whole time.  A drained machine is better than a dead one.
        failing = mine.nodes_seeing_failure(after_s)
        spares = [each for each in others if set(each.nodes_seeing_success(after_s)) & set(failing)]
        why = f"{' and '.join(failing)} saw {holder} fail for {after_s:g} s: {mine.failure_description}"
    else:
        spares, why = calm if holder in requests.withdrawn_machines else [], f"{holder} is drained"
    return (spares[0].machine, why) if spares else None


def explain_dead_address(site: EntrySite, probes: Sequence[EntryProbes], holder: str, for_s: float) -> str:
    """Return why the site's address fails although its holder works, or "" if it does not.

    A node that is an entry machine has the address itself, so its probe says nothing.  Often only
    the witness is left.  Its word counts, because it does reach the holder's own address.  Without
    a `holder`, as for anycast, any machine stands for it.
    """
    assert site.floating is not None
    address, own = site.floating.address, health_by_machine(site, probes)
    holders = [each for name, each in own.items() if holder in ("", name)]
    reach = {node for each in holders for node in each.nodes_seeing_success(for_s)} - own.keys()
    looks = [(each.node, look) for each in probes if each.node in reach for look in each.looks]
    looks = [(node, look) for node, look in looks if look.address == address]
    seen = AddressHealth(address, holder, tuple(looks))
    return seen.failure_description if looks and len(seen.nodes_seeing_failure(for_s)) >= min(VOTES, len(looks)) else ""


def hook_interval_s(record: FloatingRecord, steady_s: float, *, is_unanswered: bool) -> float:
    """Return the time between two calls of the hook.

    `steady_s` is how long the calls have had the same outcome, so the pauses double.  A call that
    succeeded is repeated too: an earlier call for another machine may reach the provider late.
    """
    least_s, most_s = SOON_S, IDLE_EVERY_S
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
    return machine not in withdrawn or all(each.name in withdrawn for each in machines)
