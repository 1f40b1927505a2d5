"""The GO/NO-GO checks that must pass before the owner is out of reach.  Pure.

They show every finding of `status` and of the alerts, and add what only a flight needs.
Each check reports what it saw.  What could not be seen is a NO-GO with its reason, never a pass.
What only time can tell is pending: no GO either, but there is nothing to fix.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode.errors.limits import UpdatesOverdue
from flightmode.health.disk_checks import check_copy_room
from flightmode.health.expiry_checks import judge_certificate
from flightmode.health.finding import Finding, Level, confirm, doubt, wait_for
from flightmode.health.flight_advice import advise_on_witness_wal, check_stolen_key_risk
from flightmode.health.judge_reports import RULES
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.maintenance_checks import check_overdue_updates, describe_app_update
from flightmode.health.remedy_machine import find_remedy_machine
from flightmode.health.reported_facts import REPORTED_S, ReportedFacts
from flightmode.health.silent_machines import add_effects, find_lead, list_down_machines
from flightmode.model.monitoring.status import Status
from flightmode.model.text.describe_pending_updates import REMEDY, describe_pending_update
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.text.time_units import DAY_S
from flightmode.model.traffic.customer_verdict import CustomerVerdict

CALM_S: Final = DAY_S
ANSWERED_S: Final = 30 * DAY_S
"""A person who could be reached last month can probably be reached now."""
_ADD_PERSON: Final = "flightmode people add owner"
_STEWARD: Final = "systemctl status flightmode-steward"
HEADROOM: Final = 0.85
"""The fraction of a smaller machine that the measured peak may use."""
_SAME: Final = 0.95
"""The tolerance for equal sizes.  Linux reports slightly different ones for equal machines."""


@dataclass(frozen=True, slots=True)
class FlightCheck:
    """A finding as one line of `preflight`.  Only `show_finding` makes one."""

    name: str
    go: bool
    evidence: str
    remedy: str = ""
    """The command that fixes it."""
    pending: bool = False
    """Whether it is not known yet.  Then `go` is False, and only waiting helps."""
    known_by_wall_s: float | None = None
    """When a pending check will be known, if that can be told."""
    advice: bool = False
    """Whether it only recommends something.  Then `go` is True."""
    code: str = ""
    """The code of the finding, if `status` or an alert shows it too."""
    silent_machine: str | None = None
    """The machine whose answer it misses."""
    part_of: str | None = None
    """The silent machine whose line speaks for this one, or the line `people`.  Only the JSON then has it."""
    remedy_machine: str | None = None
    """Where `remedy` must be typed.  None: on the operator's machine."""

    @property
    def must_be_fixed(self) -> bool:
        return not self.go and not self.pending and not self.part_of


@dataclass(frozen=True, slots=True)
class PartReadiness:
    """A part's share of one run of the GO/NO-GO checks, made from what it has just asked the nodes."""

    check_service: Callable[[FlightFacts], Iterable[FlightCheck]] = lambda _: ()
    """Return the lines about what serves customers.  They come before those about outside services."""
    check_practice: Callable[[FlightFacts], Iterable[FlightCheck]] = lambda _: ()
    """Return the lines about what was tried out.  They come last."""
    caused_failover: Callable[[str | None, int, float], bool] = lambda *_: False
    """Whether this part made that leader lose the lead, and so began that term at that time."""
    is_disturbing: Callable[[float], bool] = lambda _: False
    """Whether it causes planned trouble at that time.  The checks then say nothing about the day."""
    events: Sequence[tuple[float, str]] | None = None
    """The time and the words of each event for the weekly report, oldest first.  None: it can't tell."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FlightFacts(ReportedFacts):
    """What a flight needs beside the stewards' reports.  A field is None if it could not be collected."""

    headline: str
    lacks: Sequence[Finding]
    """The findings of the agents, and those that only a command can see."""
    primary: str | None
    standbys: Sequence[str]
    last_failover_wall_s: float | None
    alarms: Sequence[str] | None
    """Open alarms, and those of the last day, with the nodes that were away."""
    certificates_end_wall_s: float | None
    answered: Mapping[str, float | None] | None
    """When each person last acknowledged a test."""
    asked: Mapping[str, float | None] = field(default_factory=dict)
    """When each person's latest test began."""
    failovers_seen: bool = True
    """Whether the time of the last failover is known."""
    certificates_unseen: Sequence[str] = ()
    """The nodes that don't report their certificate's expiry."""
    app_machines: Sequence[str] = ()
    """The machines in `[provision.apps]`."""
    app_certificates: Mapping[str, float] = field(default_factory=dict)
    """When each application machine's certificate expires.
    A proxy needs it to learn the leader."""
    unreached: Mapping[str, str] = field(default_factory=dict)
    """People whom the last message did not reach, and why."""
    deputies: Collection[str] = ()
    """People who are called first during a flight."""
    broken_buttons: Sequence[str] = ()
    """A sentence for each person whose button may not work."""
    customers: str = CustomerVerdict.UNKNOWN
    """The `CustomerVerdict` of /status."""
    alarms_ended_wall_s: float | None = None
    """When the last of `alarms` was resolved.  None if one is still open."""
    alarms_machine: str | None = None
    """The silent machine that explains all of `alarms`."""
    parts: Sequence[PartReadiness] = ()
    status: Status = field(default_factory=Status)
    alerts: Sequence[Finding] = ()
    """The open alerts.  Only a steward sees the causes of some."""


def run_flight_checks(facts: FlightFacts) -> tuple[FlightCheck, ...]:
    """All lines, in the order in which they are shown."""
    lines = [show_finding(name, each) for name, rule in _FLIGHT_RULES for each in rule(facts)]
    lines += (line for part in facts.parts for line in part.check_service(facts))
    lines += (line for part in facts.parts for line in part.check_practice(facts))
    lines = [_mark_if_explained(each, facts.lacks) for each in lines]
    named = {each.code for each in lines}
    return (*lines, *(show_finding("alerts", each) for each in facts.alerts if each.code not in named))


def _mark_if_explained(line: FlightCheck, lacks: Sequence[Finding]) -> FlightCheck:
    """A missing answer is a fault of its own, unless its machine is down.  The lines `cluster` are already judged."""
    if (line.name, line.remedy) == ("calm", _ADD_PERSON):
        return replace(line, part_of="people")
    is_explained = line.name == "cluster" or line.silent_machine in list_down_machines(lacks)
    return replace(line, part_of=line.silent_machine) if is_explained else line


def show_finding(name: str, found: Finding) -> FlightCheck:
    """Return the line of a finding."""
    advice = found.level == Level.NOTE or found.can_wait
    go, remedy = advice or found.level == Level.OK, "" if found.pending and found.is_concern else found.remedy
    return FlightCheck(
        name,
        go,
        found.what,
        remedy,
        found.pending,
        found.known_by_wall_s,
        advice,
        found.code,
        found.silent_machine,
        remedy_machine=find_remedy_machine(found),
    )


def show_findings(**named: Iterable[Finding]) -> list[FlightCheck]:
    """Return the lines of the findings, each under its keyword."""
    return [show_finding(name, each) for name, found in named.items() for each in found]


def pending_until_wall_s(found: Sequence[FlightCheck]) -> float | None:
    """Return when the last of the pending checks that have a time will be known."""
    return max((each.known_by_wall_s for each in found if each.known_by_wall_s), default=None)


def _check_customers_served(facts: FlightFacts) -> Iterator[Finding]:
    if facts.customers == CustomerVerdict.SERVED:
        yield confirm("your customers are served")
    else:
        causes = {each.silent_machine for each in facts.lacks if each.hurts or each.blinds}
        is_explained = facts.customers == CustomerVerdict.UNKNOWN and len(causes) == 1
        yield doubt(facts.headline, "flightmode status", causes.pop() if is_explained else None)


def _check_cluster_health(facts: FlightFacts) -> Iterator[Finding]:
    if all(each.can_wait for each in facts.lacks):
        yield confirm(facts.headline)
    for each in sorted(facts.lacks, key=lambda each: each.can_wait):
        is_lead = find_lead(each, facts.lacks) == each
        yield replace(add_effects(each, facts.lacks), silent_machine=None) if is_lead else each


def _check_recent_incidents(facts: FlightFacts) -> Iterator[Finding]:
    """Check for failovers and alarms in the last day, because they may happen again."""
    last_s, ended_s = facts.last_failover_wall_s, facts.alarms_ended_wall_s
    if last_s is not None and facts.wall_s - last_s < CALM_S:
        since = humanize_duration(facts.wall_s - last_s)
        text = f"the last failover was {since} ago: it may happen again within a day"
        # The calm day begins when the failover's alarms have ended too.
        calm_from_s = ended_s or (facts.wall_s if facts.alarms else last_s)
        yield wait_for(text, max(last_s, calm_from_s) + CALM_S, "flightmode why")
    elif not facts.failovers_seen:
        text = "the time of the last failover is unknown"
        yield doubt(text, "flightmode status")
    elif facts.alarms is None and facts.answered == {}:
        yield doubt("alarms are recorded only once a person gets them", _ADD_PERSON)
    elif facts.alarms is None:
        text = "the alerts can't be read, or no steward is checking for them"
        yield doubt(text, _STEWARD)
    elif facts.alarms:
        text = f"within the last day: {'; '.join(facts.alarms)}"
        if ended_s is None:
            yield doubt(text, "flightmode alerts", facts.alarms_machine)
        else:
            yield wait_for(text, ended_s + CALM_S, "flightmode alerts")
    else:
        yield confirm("no failover and no alarm within the last day")


def _check_standby_capacity(facts: FlightFacts) -> Iterator[Finding]:
    primary = facts.fresh_readings.get(facts.primary or "")
    unmeasured = "the load of a whole day has not been measured yet"
    if primary is None:
        yield facts.judge_unmeasured(unmeasured, DAY_S, facts.primary)
        return
    if primary.measured_duration_s < DAY_S:
        by_s = primary.wall_s - primary.measured_duration_s + DAY_S + REPORTED_S
        yield wait_for(unmeasured, by_s)
        return
    for name in facts.standbys:
        standby = facts.fresh_readings.get(name)
        if standby is None:
            yield doubt(f"the size of {name} is unknown", "flightmode status", name)
            continue
        yield _check_peak_load_fits(facts.primary or "", primary, name, standby)
        yield from _check_connection_room(facts.primary or "", primary, name, standby)


def _check_peak_load_fits(name: str, primary: MachineReadings, other: str, standby: MachineReadings) -> Finding:
    """Check that a standby could carry the primary's peak.  One of the same size always can."""
    cores, memory = (primary.peak_cores / standby.cores, primary.peak_memory / standby.memory_size)
    same = standby.cores >= primary.cores and standby.memory_size >= _SAME * primary.memory_size
    room = standby.disk_size >= _SAME * primary.disk_size or standby.disk_size > (primary.disk_used / HEADROOM)
    text = f"the busiest minute of {name} would use {cores:.0%} of the CPU and {memory:.0%} of the memory of {other}"
    text += ", which is at least as large" if same else ""
    text += "" if room else f", and its data would not fit on the disk of {other}"
    fits = room and (same or max(cores, memory) <= HEADROOM)
    return confirm(text) if fits else doubt(text, "flightmode node replace --help")


def _check_connection_room(
    name: str, primary: MachineReadings, other: str, standby: MachineReadings
) -> Iterator[Finding]:
    """Yield a NO-GO unless the standby accepts the primary's peak clients plus its own."""
    clients, most = primary.peak_connections + standby.connections_now, standby.connections_max
    if not most:
        text = f"{other} has not reported how many connections its PostgreSQL accepts"
        yield doubt(text, _STEWARD)
    elif clients > most:
        peak = format_count(primary.peak_connections, "client")
        text = (
            f"{name} had {peak} at its peak: after a failover {other} "
            f"would have {clients} including its own, but accepts only {most} (max_connections)"
        )
        yield doubt(text, "flightmode config apply --help")


def _check_certificate_expiry(facts: FlightFacts) -> Iterator[Finding]:
    ends_s = facts.certificates_end_wall_s
    if ends_s is None or facts.certificates_unseen:
        names = ", ".join(facts.certificates_unseen) or "any node"
        text = f"the certificate expiry date is not known for {names}"
        yield doubt(text, "flightmode status", names if len(facts.certificates_unseen) == 1 else None)
        return
    yield judge_certificate("a node", ends_s, facts.wall_s, facts.until_wall_s)
    for name, app_ends_s in facts.app_certificates.items():
        found = judge_certificate(f"{name}'s proxy", app_ends_s, facts.wall_s, facts.until_wall_s)
        if found.level != Level.OK:
            yield found


def _check_people_reachable(facts: FlightFacts) -> Iterator[Finding]:
    if facts.answered is None:
        yield doubt("the alerts can't be read", "flightmode status")
        return
    if not facts.answered:
        yield doubt("nobody gets alerts yet: add a person", _ADD_PERSON)
        return
    if len(facts.answered) < 2:
        text = "there is no deputy: while you fly, nobody else is called"
        yield doubt(text, "flightmode people add anna --deputy")
    elif not any(person in facts.deputies for person in facts.answered):
        text = "nobody is marked as deputy: while you fly, alarms still go to you first"
        yield doubt(text, "flightmode people add WHO --deputy")
    for person, answered_s in facts.answered.items():
        if person in facts.unreached:
            text = f"{person} can't be reached: {facts.unreached[person]}"
            yield doubt(text, "flightmode people test")
            continue
        if answered_s is None:
            text = f"{person} has never acknowledged a test alert"
            yield doubt(text, "flightmode people test")
            continue
        asked_s = facts.asked.get(person)
        if asked_s is not None and asked_s > answered_s:
            # The earlier answer may have come from a phone that is gone.
            age = humanize_duration(max(facts.wall_s - asked_s, 0.0))
            text = f"{person} has not acknowledged the latest test alert, from {age} ago"
            yield doubt(text, "flightmode people test")
            continue
        age_s = facts.wall_s - answered_s
        fresh = age_s <= ANSWERED_S
        text = f"{person} acknowledged a test alert {humanize_duration(age_s)} ago"
        yield confirm(text) if fresh else doubt(text, "flightmode people test")


def check_updates(readings: MachineReadings) -> Iterator[Finding]:
    """`status` shows these and stays green, because the next failover needs no update."""
    due = describe_pending_update(readings.node, readings.reboot, readings.stale, readings.updates)
    return _judge_updates(readings.node, due, readings.unseen)


def _judge_updates(machine: str, due: str, unseen: str) -> Iterator[Finding]:
    if due:
        yield doubt(due, REMEDY)
    if unseen:
        yield doubt(f"it is unknown which updates {machine} needs: {unseen}", "apt-get update")


def _check_pending_updates(facts: FlightFacts) -> list[Finding]:
    """Judge the machines whose updates are not overdue.  The others have their line from `RULES`."""
    overdue = {finding.node for finding in check_overdue_updates(facts)}
    findings = [*_check_node_updates(facts, overdue), *_check_app_updates(facts, overdue)]
    if findings or overdue:
        return findings
    return [confirm("no reboot or security update is pending on the nodes")]


def _check_node_updates(facts: FlightFacts, overdue: Collection[str | None]) -> Iterator[Finding]:
    fresh_readings = facts.fresh_readings
    for name in facts.machines:
        if name in overdue:
            continue
        if name in fresh_readings:
            yield from check_updates(fresh_readings[name])
        else:
            yield facts.judge_unmeasured(f"{name} has not reported recently whether it needs updates", node=name)


def _check_app_updates(facts: FlightFacts, overdue: Collection[str | None]) -> Iterator[Finding]:
    """Find the application machines that have never reported, or whose updates become overdue during the flight."""
    at_landing = replace(facts, wall_s=facts.until_wall_s)
    overdue_at_landing = {finding.node for finding in check_overdue_updates(at_landing)}
    for app in facts.app_updates:
        if app.name in overdue_at_landing and app.name not in overdue:
            yield from _judge_updates(app.name, describe_app_update(app), app.found.unseen)
    reported_names = {app.name for app in facts.app_updates}
    for name in facts.app_machines:
        if name not in reported_names:
            finding = facts.judge_unmeasured(
                f"{name} has not reported whether it needs updates. "
                "The first report comes a few minutes after provisioning"
            )
            yield finding if finding.pending else replace(finding, remedy=f"flightmode explain {UpdatesOverdue.code}")


_FLIGHT_RULES: Final[tuple[tuple[str, Callable[[FlightFacts], Iterable[Finding]]], ...]] = (
    ("customers", _check_customers_served),
    ("cluster", _check_cluster_health),
    ("calm", _check_recent_incidents),
    ("capacity", _check_standby_capacity),
    ("witness", lambda facts: advise_on_witness_wal(facts.status)),
    ("disk", lambda facts: check_copy_room(facts.status)),
    ("theft", lambda facts: check_stolen_key_risk(facts.backups)),
    *RULES,
    ("certificates", _check_certificate_expiry),
    ("people", _check_people_reachable),
    ("people", lambda facts: (doubt(each, "flightmode explain FM963") for each in facts.broken_buttons)),
    ("updates", _check_pending_updates),
)
