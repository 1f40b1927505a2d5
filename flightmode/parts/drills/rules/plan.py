"""For each kind of drill: its target, its one fault, its limit and its way back."""

from dataclasses import replace
from typing import Final

from flightmode.alert.trial_alarm import LASTS_S as ANSWER_S
from flightmode.model.drill import Drills, Kind, Plan
from flightmode.model.duration import duration
from flightmode.model.fault import LONGEST_S
from flightmode.model.member import NodeKind
from flightmode.model.policy import Policy
from flightmode.parts.drills.rules.guard import refusals
from flightmode.parts.drills.rules.look import Look

_SLACK_S: Final = 3.0
"""For an election in etcd, and for the proxy to connect again."""
_AWAY_S: Final = 15.0
"""The shortest absence of a node.  It is short, because a second failure meanwhile stops etcd."""
_ENTRY_S: Final = 40.0
_LEAVES_S: Final = 30.0
"""For the start of the fault, and for the address to leave DNS once the probes agree."""
_RESTORE_S: Final = 1800.0
_FIRST_RESTORE_S: Final = 4 * 3600.0
_FAULTS: Final = {
    Kind.PRIMARY: "PostgreSQL on the primary {target} is killed.",
    Kind.HOST: "The primary's node {target} dies for {time}.",
    Kind.LINK: "The primary's node {target} is cut off from the others for {time}.",
    Kind.STANDBY: "The standby's node {target} dies for {time}.",
    Kind.WITNESS: "The witness {target} dies for {time}.",
    Kind.ENTRY: "The web entry on {target} refuses every connection for {time}.",
}
_EXPECTED: Final = {
    Kind.STANDBY: "The primary continues alone.",
    Kind.WITNESS: "The primary stays.",
    Kind.ENTRY: "Another entry serves the website. Some web requests may fail meanwhile.",
}


def plan_of(kind: Kind, look: Look, drills: Drills, *, scheduled: bool = False) -> Plan:
    """Return what that drill would do now, and why it may not."""
    if why := _not_applicable(kind, look, scheduled=scheduled):
        return Plan(kind, not_applicable=why)
    if kind is Kind.RESTORE:
        plan = _restore(look)
    elif kind is Kind.ALERT:
        plan = _alert(look)
    else:
        plan = _with_fault(kind, look)
    return replace(plan, refusals=refusals(kind, look, drills))


def pause_limit_s(kind: Kind, policy: Policy) -> float:
    """Return the longest pause of writes that the timing settings explain."""
    if kind is Kind.PRIMARY:
        return policy.handover_patience_s + policy.promote_patience_s + _SLACK_S
    if kind in (Kind.HOST, Kind.LINK):
        return policy.ttl_s + policy.promote_patience_s + _SLACK_S
    if kind is Kind.STANDBY:
        return policy.standby_silent_s + policy.renew_every_s + _SLACK_S
    return _SLACK_S


def _not_applicable(kind: Kind, look: Look, *, scheduled: bool) -> str:
    policy = look.policy
    if kind is Kind.WITNESS and not _witness(policy):
        return "the cluster has no witness"
    if kind is Kind.ENTRY and not look.entries:
        return "flightmode.toml has no [entry]"
    if kind is Kind.ENTRY and len(look.entries) == 1:
        return "the cluster has only one web entry, so the drill would take your site down"
    if kind is Kind.RESTORE and look.backups is None:
        return "flightmode.toml has no [backup]"
    if kind is Kind.ALERT and not policy.people:
        return "flightmode.toml has no [people]"
    if kind is Kind.ALERT and scheduled:
        return "a test alarm would wake people in the quiet hour"
    return ""


def _witness(policy: Policy) -> str:
    return next((each.name for each in policy.nodes if each.kind is NodeKind.WITNESS), "")


def _target(kind: Kind, look: Look) -> str:
    if kind is Kind.WITNESS:
        return _witness(look.policy)
    if kind is Kind.ENTRY:
        return max(look.entries, key=lambda each: each.holds_address).name
    if look.state is None:
        return ""
    return next(iter(look.state.sync), "") if kind is Kind.STANDBY else look.state.leader


def _with_fault(kind: Kind, look: Look) -> Plan:
    target, limit_s = _target(kind, look), pause_limit_s(kind, look.policy)
    named = target or "(unknown)"
    # A leader that returns within the limit would hide a failover that does not work.
    fault_s = 1.0 if kind is Kind.PRIMARY else max(_AWAY_S, limit_s + 5.0)
    if kind is Kind.ENTRY:
        fault_s = max(_ENTRY_S, look.entries[0].leaves_after_s + _LEAVES_S)
    fault_s = float(min(round(fault_s), LONGEST_S))
    way_back = f"{named} ends the fault by itself after {duration(fault_s)}, and rejoins."
    if kind is Kind.PRIMARY:
        way_back = f"The agent of {named} starts PostgreSQL again, as a standby."
    expected = _EXPECTED.get(kind, "The standby takes over, and stays the primary.")
    return Plan(
        kind,
        target,
        _FAULTS[kind].format(target=named, time=duration(fault_s)),
        f"{expected} Writes pause for at most {duration(limit_s)}, and no row is lost.",
        way_back,
        fault_s,
        limit_s,
    )


def _restore(look: Look) -> Plan:
    last = None if look.backups is None else look.backups.rehearsal
    took_s = 0.0 if last is None else last.took_s
    limit_s = max(_RESTORE_S, 3 * took_s) if took_s else _FIRST_RESTORE_S
    return Plan(
        Kind.RESTORE,
        fault="The standby restores the newest backup into a scratch directory.",
        expected=f"All data can be read within {duration(limit_s)}. Writes don't pause.",
        way_back="The standby deletes the copy.",
        limit_s=limit_s,
    )


def _alert(look: Look) -> Plan:
    return Plan(
        Kind.ALERT,
        fault=f"A test alarm goes to {', '.join(look.policy.people)}.",
        expected=f"Everyone presses its button within {duration(ANSWER_S)}.",
        way_back="The test alarm ends by itself.",
        limit_s=ANSWER_S,
    )
