"""For each kind of drill: its target, its one fault, its limit and its way back."""

from dataclasses import replace
from typing import Final

from flightmode.alerts.rules.reachability import TEST_LIFETIME_S
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.policy import Policy
from flightmode.model.drills.drill import DrillKind, DrillPlan, DrillsRecord
from flightmode.model.drills.drill_fault import LONGEST_S
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot
from flightmode.parts.drills.rules.preconditions import list_refusals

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
    DrillKind.PRIMARY: "PostgreSQL on the primary {target} is killed.",
    DrillKind.HOST: "The primary's node {target} dies for {time}.",
    DrillKind.LINK: "The primary's node {target} is cut off from the others for {time}.",
    DrillKind.STANDBY: "The standby's node {target} dies for {time}.",
    DrillKind.WITNESS: "The witness {target} dies for {time}.",
    DrillKind.ENTRY: "The web entry on {target} refuses every connection for {time}.",
}
_EXPECTED: Final = {
    DrillKind.STANDBY: "The primary continues without a standby.",
    DrillKind.WITNESS: "The primary stays.",
    DrillKind.ENTRY: "Another entry serves the website. Some web requests may fail meanwhile.",
}


def plan_drill(kind: DrillKind, look: DrillSnapshot, drills: DrillsRecord, *, scheduled: bool = False) -> DrillPlan:
    """Return what that drill would do now, and why it may not."""
    if why := _explain_not_applicable(kind, look, scheduled=scheduled):
        return DrillPlan(kind, not_applicable=why)
    if kind is DrillKind.RESTORE:
        plan = _plan_restore_drill(look)
    elif kind is DrillKind.ALERT:
        plan = _plan_alert_drill(look)
    else:
        plan = _plan_fault_drill(kind, look)
    return replace(plan, refusals=list_refusals(kind, look, drills))


def pause_limit_s(kind: DrillKind, policy: Policy) -> float:
    """Return the longest pause of writes that the timing settings explain."""
    if kind is DrillKind.PRIMARY:
        return policy.handover_patience_s + policy.promote_patience_s + _SLACK_S
    if kind in (DrillKind.HOST, DrillKind.LINK):
        return policy.ttl_s + policy.promote_patience_s + _SLACK_S
    if kind is DrillKind.STANDBY:
        return policy.standby_silent_s + policy.renew_every_s + _SLACK_S
    return _SLACK_S


def _explain_not_applicable(kind: DrillKind, look: DrillSnapshot, *, scheduled: bool) -> str:
    policy = look.policy
    if kind is DrillKind.WITNESS and not _witness_name(policy):
        return "the cluster has no witness"
    if kind is DrillKind.ENTRY and not look.entries:
        return "flightmode.toml has no [entry]"
    if kind is DrillKind.ENTRY and len(look.entries) == 1:
        return "the cluster has only one web entry, so the drill would take your site down"
    if kind is DrillKind.RESTORE and look.backups is None:
        return "flightmode.toml has no [backup]"
    if kind is DrillKind.ALERT and not policy.people:
        return "flightmode.toml has no [people]"
    if kind is DrillKind.ALERT and scheduled:
        return "a test alarm would wake people in the quiet hour"
    return ""


def _witness_name(policy: Policy) -> str:
    return next((each.name for each in policy.nodes if each.kind is NodeKind.WITNESS), "")


def _choose_target(kind: DrillKind, look: DrillSnapshot) -> str:
    if kind is DrillKind.WITNESS:
        return _witness_name(look.policy)
    if kind is DrillKind.ENTRY:
        return max(look.entries, key=lambda each: each.holds_address).name
    if look.state is None:
        return ""
    return next(iter(look.state.sync), "") if kind is DrillKind.STANDBY else look.state.leader


def _plan_fault_drill(kind: DrillKind, look: DrillSnapshot) -> DrillPlan:
    target, limit_s = _choose_target(kind, look), pause_limit_s(kind, look.policy)
    named = target or "(unknown)"
    # A leader that returns within the limit would hide a failover that does not work.
    fault_s = 1.0 if kind is DrillKind.PRIMARY else max(_AWAY_S, limit_s + 5.0)
    if kind is DrillKind.ENTRY:
        fault_s = max(_ENTRY_S, look.entries[0].leaves_after_s + _LEAVES_S)
    fault_s = float(min(round(fault_s), LONGEST_S))
    way_back = f"{named} ends the fault by itself after {humanize_duration(fault_s)}, and rejoins."
    if kind is DrillKind.PRIMARY:
        way_back = f"The agent of {named} starts PostgreSQL again, as a standby."
    expected = _EXPECTED.get(kind, "The standby takes over, and stays the primary.")
    return DrillPlan(
        kind,
        target,
        _FAULTS[kind].format(target=named, time=humanize_duration(fault_s)),
        f"{expected} Writes pause for at most {humanize_duration(limit_s)}, and no row is lost.",
        way_back,
        fault_s,
        limit_s,
    )


def _plan_restore_drill(look: DrillSnapshot) -> DrillPlan:
    last = None if look.backups is None else look.backups.rehearsal
    took_s = 0.0 if last is None else last.took_s
    limit_s = max(_RESTORE_S, 3 * took_s) if took_s else _FIRST_RESTORE_S
    return DrillPlan(
        DrillKind.RESTORE,
        fault="The standby restores the newest backup into a scratch directory.",
        expected=f"All data can be read within {humanize_duration(limit_s)}. Writes don't pause.",
        way_back="The standby deletes the copy.",
        limit_s=limit_s,
    )


def _plan_alert_drill(look: DrillSnapshot) -> DrillPlan:
    return DrillPlan(
        DrillKind.ALERT,
        fault=f"A test alarm goes to {', '.join(look.policy.people)}.",
        expected=f"Everyone presses its button within {humanize_duration(TEST_LIFETIME_S)}.",
        way_back="The test alarm ends by itself.",
        limit_s=TEST_LIFETIME_S,
    )
