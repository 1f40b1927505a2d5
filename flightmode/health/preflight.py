"""The GO/NO-GO checks that must pass before the owner is out of reach.  Pure.

Each check reports what it saw.  What could not be seen is a NO-GO with its reason, never a pass.
What only time can tell is pending: no GO either, but there is nothing to fix.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from flightmode.health import outside_heartbeat_rules
from flightmode.health.hooks import PartReadiness
from flightmode.health.machine_load_history import TREND_HOURS, MachineReadings
from flightmode.model.customer_verdict import CustomerVerdict
from flightmode.model.describe_pending_updates import REMEDY, describe_pending_update
from flightmode.model.format_duration import humanize_duration
from flightmode.model.plural import format_count
from flightmode.model.time_units import DAY_S, HOUR_S

CALM_S: Final = DAY_S
RESTORABLE_S: Final = 120.0
REHEARSED_S: Final = 8 * DAY_S
DISK_SPARE_S: Final = 3 * DAY_S
ANSWERED_S: Final = 30 * DAY_S
"""A person who could be reached last month can probably be reached now."""
_STEWARD: Final = "systemctl status flightmode-steward"
_REPORTED_S: Final = 600.0
"""How long a steward may take to publish what it has measured."""
HEADROOM: Final = 0.85
"""The fraction of a smaller machine that the measured peak may use."""
_SAME: Final = 0.95
"""The tolerance for equal sizes.  Linux reports slightly different ones for equal machines."""


@dataclass(frozen=True, slots=True)
class FlightCheck:
    """The result of one check, shown as one line."""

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

    @property
    def must_be_fixed(self) -> bool:
        return not self.go and not self.pending


@dataclass(frozen=True, slots=True)
class DependencyState:
    """A third-party service, or the owner's own website."""

    name: str
    answers: bool
    evidence: str
    certificate_ends_wall_s: float | None = None
    domain: str = ""
    """Empty if its URL has no domain that can expire."""
    domain_ends_wall_s: float | None = None
    domain_problem: str = "it has not been looked up yet"
    """Why the domain's expiry is unknown.  Empty if it is known, or there is no domain."""
    is_own: bool = False
    """Whether it is in [websites]."""


@dataclass(frozen=True, slots=True)
class DependenciesReport:
    """The last report of the duty `dependencies`."""

    wall_s: float
    services: tuple[DependencyState, ...]


@dataclass(frozen=True, slots=True)
class ExpiringToken:
    """A key or token for a third-party service, which may expire."""

    what: str
    ends_wall_s: float | None
    """When it expires.  None means never, unless there is a `problem`."""
    problem: str = ""
    """Why its expiry is unknown.  Empty if it is known."""


@dataclass(frozen=True, slots=True)
class BackupFacts:
    """The state of the backups.  A time of None means never."""

    newest_wall_s: float | None
    rehearsed_wall_s: float | None
    problem: str | None = None
    rehearsal_problem: str | None = None
    damage: str | None = None
    wal_damage: str | None = None
    running: bool = False


@dataclass(frozen=True, slots=True)
class FlightFacts:
    """The input of the checks.  A field is None if it could not be collected."""

    wall_s: float
    until_wall_s: float
    headline: str
    lacks: Sequence[tuple[str, str]]
    """What the next failover lacks: a sentence, and a command."""
    primary: str | None
    standbys: Sequence[str]
    last_failover_wall_s: float | None
    alarms: Sequence[str] | None
    """Open alarms, and those of the last day, with the nodes that were away."""
    backups: BackupFacts | None
    readings: Mapping[str, MachineReadings]
    databases: Sequence[str]
    machines: Sequence[str]
    """The database nodes and the witness."""
    certificates_end_wall_s: float | None
    answered: Mapping[str, float | None] | None
    """When each person last acknowledged a test."""
    dependencies: Sequence[DependencyState]
    tokens: Sequence[ExpiringToken] = ()
    failovers_seen: bool = True
    """Whether the time of the last failover is known."""
    certificates_unseen: Sequence[str] = ()
    """The nodes that don't report their certificate's expiry."""
    app_certificates: Mapping[str, float] = field(default_factory=dict)
    """When each application machine's certificate expires.
    A proxy needs it to learn the leader."""
    unreached: Mapping[str, str] = field(default_factory=dict)
    """People whom the last message did not reach, and why."""
    deputies: Collection[str] = ()
    """People who are called first during a flight."""
    heartbeat: outside_heartbeat_rules.HeartbeatPing | None = None
    expects_heartbeat: bool = False
    """Whether this machine has an address for the outside heartbeat."""
    broken_buttons: Sequence[str] = ()
    """A sentence for each person whose button may not work."""
    customers: str | None = None
    """The `CustomerVerdict` of /status.  None if the node's release has none."""
    born_wall_s: float | None = None
    """When the cluster got its first primary."""
    alarms_ended_wall_s: float | None = None
    """When the last of `alarms` was resolved.  None if one is still open."""
    limits: Sequence[FlightCheck] = ()
    """The lines about things that run out, from `resource_limit_checks.py`."""
    parts: Sequence[PartReadiness] = ()
    second_storage: Sequence[FlightCheck] = ()
    theft: Sequence[FlightCheck] = ()
    """The line about the storage's key, from `stolen_key_check.py`."""
    witness: Sequence[FlightCheck] = ()
    """The lines about the witness's WAL, from `witness_wal_advice.py`."""
    copy_room: Sequence[FlightCheck] = ()
    notes: Sequence[tuple[str, str]] = ()
    """Like `lacks`, but they make neither a failover nor a flight worse."""


def run_flight_checks(facts: FlightFacts) -> tuple[FlightCheck, ...]:
    """All lines, in the order in which they are shown."""
    return tuple(line for check in _CHECKS for line in check(facts))


def pending_until_wall_s(found: Sequence[FlightCheck]) -> float | None:
    """Return when the last of the pending checks that have a time will be known."""
    return max((each.known_by_wall_s for each in found if each.known_by_wall_s), default=None)


def _build_pending_check(name: str, text: str, by_wall_s: float | None, remedy: str = "") -> FlightCheck:
    return FlightCheck(name, False, text, remedy, pending=True, known_by_wall_s=by_wall_s)


def _build_unmeasured_check(facts: FlightFacts, name: str, text: str, takes_s: float = 0.0) -> FlightCheck:
    """A node has no readings.  That is a fault, except in a cluster's first minutes."""
    born_s = facts.born_wall_s
    if born_s is not None and 0 <= facts.wall_s - born_s < _REPORTED_S:
        return _build_pending_check(name, text, born_s + takes_s + _REPORTED_S)
    return FlightCheck(name, False, text, _STEWARD)


def _check_customers_served(facts: FlightFacts) -> Iterator[FlightCheck]:
    if facts.customers == CustomerVerdict.SERVED:
        yield FlightCheck("customers", True, "your customers are served")
    elif facts.customers is None:
        text = "the cluster runs an older release, which does not measure what your customers get"
        yield FlightCheck("customers", False, text, "flightmode upgrade")
    else:
        yield FlightCheck("customers", False, facts.headline, "flightmode status")


def _check_cluster_health(facts: FlightFacts) -> Iterator[FlightCheck]:
    if not facts.lacks:
        yield FlightCheck("cluster", True, facts.headline)
    for what, remedy in facts.lacks:
        yield FlightCheck("cluster", False, what, remedy)
    for what, remedy in facts.notes:
        yield FlightCheck("cluster", True, what, remedy, advice=True)


def _check_recent_incidents(facts: FlightFacts) -> Iterator[FlightCheck]:
    """Check for failovers and alarms in the last day, because they may happen again."""
    last_s, ended_s = facts.last_failover_wall_s, facts.alarms_ended_wall_s
    if last_s is not None and facts.wall_s - last_s < CALM_S:
        since = humanize_duration(facts.wall_s - last_s)
        text = f"the last failover was {since} ago: it may happen again within a day"
        yield _build_pending_check("calm", text, max(last_s, ended_s or 0.0) + CALM_S, "flightmode why")
    elif not facts.failovers_seen:
        text = "the time of the last failover is unknown"
        yield FlightCheck("calm", False, text, "flightmode status")
    elif facts.alarms is None:
        text = "the alerts can't be read, or no steward is checking for them"
        yield FlightCheck("calm", False, text, _STEWARD)
    elif facts.alarms:
        text = f"within the last day: {'; '.join(facts.alarms)}"
        if ended_s is None:
            yield FlightCheck("calm", False, text, "flightmode alerts")
        else:
            yield _build_pending_check("calm", text, ended_s + CALM_S, "flightmode alerts")
    else:
        yield FlightCheck("calm", True, "no failover and no alarm within the last day")


def _check_standby_capacity(facts: FlightFacts) -> Iterator[FlightCheck]:
    primary = facts.readings.get(facts.primary or "")
    unmeasured = "the load of a whole day has not been measured yet"
    if primary is None:
        yield _build_unmeasured_check(facts, "capacity", unmeasured, DAY_S)
        return
    if primary.measured_duration_s < DAY_S:
        by_s = primary.wall_s - primary.measured_duration_s + DAY_S + _REPORTED_S
        yield _build_pending_check("capacity", unmeasured, by_s)
        return
    for name in facts.standbys:
        standby = facts.readings.get(name)
        if standby is None:
            yield FlightCheck("capacity", False, f"the size of {name} is unknown", f"ssh {name}")
            continue
        yield _check_peak_load_fits(facts.primary or "", primary, name, standby)
        yield from _check_connection_room(facts.primary or "", primary, name, standby)


def _check_peak_load_fits(name: str, primary: MachineReadings, other: str, standby: MachineReadings) -> FlightCheck:
    """Check that a standby could carry the primary's peak.  One of the same size always can."""
    cores, memory = (primary.peak_cores / standby.cores, primary.peak_memory / standby.memory_size)
    same = standby.cores >= primary.cores and standby.memory_size >= _SAME * primary.memory_size
    room = standby.disk_size >= _SAME * primary.disk_size or standby.disk_size > (primary.disk_used / HEADROOM)
    text = f"the busiest minute of {name} would use {cores:.0%} of the CPU and {memory:.0%} of the memory of {other}"
    text += ", which is at least as large" if same else ""
    text += "" if room else f", and its data would not fit on the disk of {other}"
    fits = room and (same or max(cores, memory) <= HEADROOM)
    return FlightCheck("capacity", fits, text, "" if fits else "flightmode node replace --help")


def _check_connection_room(
    name: str, primary: MachineReadings, other: str, standby: MachineReadings
) -> Iterator[FlightCheck]:
    """Yield a NO-GO unless the standby accepts the primary's peak clients plus its own."""
    clients, most = primary.peak_connections + standby.connections_now, standby.connections_max
    if not most:
        text = f"{other} has not reported how many connections its PostgreSQL accepts"
        yield FlightCheck("capacity", False, text, _STEWARD)
    elif clients > most:
        peak = format_count(primary.peak_connections, "client")
        text = (
            f"{name} had {peak} at its peak: after a failover {other} "
            f"would have {clients} including its own, but accepts only {most} (max_connections)"
        )
        yield FlightCheck("capacity", False, text, "flightmode config apply --help")


def _check_backups(facts: FlightFacts) -> Iterator[FlightCheck]:
    found = facts.backups
    if found is not None and found.damage is not None:
        yield FlightCheck("backup", False, found.damage, "flightmode explain FM977")
        return
    if found is not None and found.wal_damage is not None:
        yield FlightCheck("backup", False, found.wal_damage, "flightmode explain FM978")
        return
    if found is not None and found.running and not (found.newest_wall_s or found.problem):
        yield _build_pending_check("backup", "the first backup is still running", None)
        return
    if found is None or found.newest_wall_s is None:
        text = "there is no backup" if found is None or found.problem is None else found.problem
        yield FlightCheck("backup", False, text, "flightmode backup list")
        return
    age_s = facts.wall_s - found.newest_wall_s
    fresh = age_s <= RESTORABLE_S
    text = f"the latest restorable point is {humanize_duration(age_s)} old"
    yield FlightCheck("backup", fresh, text, "" if fresh else "flightmode backup list")
    if found.rehearsed_wall_s is None:
        text = "no restore has been rehearsed yet"
        yield FlightCheck("rehearsal", False, text, "flightmode backup rehearse")
        return
    age_s = facts.wall_s - found.rehearsed_wall_s
    if found.rehearsal_problem is not None:
        text = f"a test restore of the backups failed {humanize_duration(age_s)} ago: {found.rehearsal_problem}"
        yield FlightCheck("rehearsal", False, text, "flightmode backup rehearse")
        return
    fresh = age_s <= REHEARSED_S
    text = f"the last rehearsed restore was {humanize_duration(age_s)} ago"
    yield FlightCheck("rehearsal", fresh, text, "" if fresh else "flightmode backup rehearse")


def _check_disk_space(facts: FlightFacts) -> Iterator[FlightCheck]:
    for name in facts.databases:
        readings = facts.readings.get(name)
        if readings is None:
            text = f"there are no recent measurements of the disk of {name}"
            yield _build_unmeasured_check(facts, "disk", text, TREND_HOURS * HOUR_S)
            continue
        if not readings.has_trend:
            text = f"it is too early to tell how fast the disk of {name} is filling up"
            hour_s = readings.hours[-1].began_wall_s if readings.hours else readings.wall_s
            yield _build_pending_check("disk", text, hour_s + readings.hours_until_trend * HOUR_S + _REPORTED_S)
            continue
        full_s = readings.disk_full_wall_s()
        if full_s is None:
            yield FlightCheck("disk", True, f"the disk of {name} is not filling up")
            continue
        lasts = full_s >= facts.until_wall_s + DISK_SPARE_S
        text = f"the disk of {name} will be full in {humanize_duration(full_s - facts.wall_s)} at this rate"
        yield FlightCheck("disk", lasts, text, "" if lasts else "flightmode explain disk-filling-up")


def _check_certificate_expiry(facts: FlightFacts) -> Iterator[FlightCheck]:
    ends_s = facts.certificates_end_wall_s
    if ends_s is None or facts.certificates_unseen:
        names = ", ".join(facts.certificates_unseen) or "any node"
        text = f"the certificate expiry date is not known for {names}"
        yield FlightCheck("certificates", False, text, "flightmode status")
        return
    lasts = ends_s > facts.until_wall_s
    text = f"the cluster's certificates are valid for another {humanize_duration(ends_s - facts.wall_s)}"
    yield FlightCheck("certificates", lasts, text, "" if lasts else "flightmode certs renew")
    for name, app_ends_s in facts.app_certificates.items():
        if app_ends_s <= facts.until_wall_s:
            text = f"the certificate of {name}'s proxy {_describe_expiry(app_ends_s, facts.wall_s)}"
            yield FlightCheck("certificates", False, text, "flightmode certs renew")


def _check_token_expiry(facts: FlightFacts) -> Iterator[FlightCheck]:
    """Check that each token outlasts the flight.  Without tokens there is no line."""
    for each in facts.tokens:
        remedy = "flightmode explain tokens"
        if each.problem:
            text = f"can't tell when {each.what} expires: {each.problem}"
            yield FlightCheck("tokens", False, text, remedy)
        elif each.ends_wall_s is None:
            yield FlightCheck("tokens", True, f"{each.what} never expires")
        else:
            lasts = each.ends_wall_s > facts.until_wall_s
            text = f"{each.what} {_describe_expiry(each.ends_wall_s, facts.wall_s)}"
            yield FlightCheck("tokens", lasts, text, "" if lasts else remedy)


def _check_people_reachable(facts: FlightFacts) -> Iterator[FlightCheck]:
    if not facts.answered:
        text = "nobody gets alerts" if facts.answered is not None else "the alerts can't be read"
        yield FlightCheck("people", False, text, "flightmode people add owner")
        return
    if len(facts.answered) < 2:
        text = "there is no deputy: while you fly, nobody else is called"
        yield FlightCheck("people", False, text, "flightmode people add anna --deputy")
    elif not any(person in facts.deputies for person in facts.answered):
        text = "nobody is marked as deputy: while you fly, alarms still go to you first"
        yield FlightCheck("people", False, text, "flightmode people add WHO --deputy")
    for person, answered_s in facts.answered.items():
        if person in facts.unreached:
            text = f"{person} can't be reached: {facts.unreached[person]}"
            yield FlightCheck("people", False, text, "flightmode people test")
            continue
        if answered_s is None:
            text = f"{person} has never acknowledged a test alert"
            yield FlightCheck("people", False, text, "flightmode people test")
            continue
        age_s = facts.wall_s - answered_s
        fresh = age_s <= ANSWERED_S
        text = f"{person} acknowledged a test alert {humanize_duration(age_s)} ago"
        yield FlightCheck("people", fresh, text, "" if fresh else "flightmode people test")


def _check_ack_buttons(facts: FlightFacts) -> Iterator[FlightCheck]:
    for text in facts.broken_buttons:
        yield FlightCheck("people", False, text, "flightmode explain FM963")


def _check_outside_heartbeat(facts: FlightFacts) -> Iterator[FlightCheck]:
    """Check the outside heartbeat.  Without an address for it there is no line."""
    ping = outside_heartbeat_rules.ping_if_fresh(facts.heartbeat, facts.wall_s)
    if ping is not None:
        remedy = "" if ping.has_arrived else "flightmode explain FM964"
        yield FlightCheck("heartbeat", ping.has_arrived, ping.describe(facts.wall_s), remedy)
    elif facts.expects_heartbeat:
        text = "no node has sent the outside heartbeat recently"
        yield FlightCheck("heartbeat", False, text, "flightmode explain FM964")


def _check_pending_updates(facts: FlightFacts) -> Iterator[FlightCheck]:
    well = True
    for name in facts.machines:
        readings = facts.readings.get(name)
        if readings is None:
            text = f"{name} has not reported recently whether it needs updates"
            yield _build_unmeasured_check(facts, "updates", text)
        elif readings.unseen:
            text = f"can't tell which updates {name} needs: {readings.unseen}"
            yield FlightCheck("updates", False, text, "apt-get update")
        elif text := describe_pending_update(name, readings.reboot, readings.stale, readings.updates):
            yield FlightCheck("updates", False, text, REMEDY)
        else:
            continue
        well = False
    if well:
        yield FlightCheck("updates", True, "no reboot and no security update is pending")


def _check_dependencies(facts: FlightFacts) -> Iterator[FlightCheck]:
    """One line for each service: the first thing that is wrong with it."""
    for each in facts.dependencies:
        wrong, line = (_find_dependency_problem(each, facts), "websites" if each.is_own else "dependencies")
        if wrong is None:
            yield FlightCheck(line, True, f"{each.name}: {_describe_service_expiry(each, facts.wall_s)}")
        else:
            yield FlightCheck(line, False, *wrong)


def _find_dependency_problem(each: DependencyState, facts: FlightFacts) -> tuple[str, str] | None:
    """Return the service's first problem and the command for it, or None."""
    certificate_s, domain_s = each.certificate_ends_wall_s, each.domain_ends_wall_s
    if not each.answers:
        return (f"{each.name}: {each.evidence}", f"flightmode explain {'FM684' if each.is_own else 'FM974'}")
    if certificate_s is not None and certificate_s <= facts.until_wall_s:
        text = f"the TLS certificate of {each.name} {_describe_expiry(certificate_s, facts.wall_s)}"
        return text, "flightmode explain certificates-and-domains"
    if each.domain_problem:
        text = f"can't tell when the domain of {each.name} expires: {each.domain_problem}"
        return text, "flightmode explain certificates-and-domains"
    if domain_s is not None and domain_s <= facts.until_wall_s:
        text = f"the domain {each.domain} of {each.name} {_describe_expiry(domain_s, facts.wall_s)}"
        return text, "flightmode explain certificates-and-domains"
    return None


def _describe_expiry(at_wall_s: float, wall_s: float) -> str:
    return f"expires in {humanize_duration(at_wall_s - wall_s)}" if at_wall_s > wall_s else "has expired"


def _describe_service_expiry(each: DependencyState, wall_s: float) -> str:
    ends = (("certificate", each.certificate_ends_wall_s), ("domain", each.domain_ends_wall_s))
    lasting = [f"its {what} expires in {humanize_duration(end_s - wall_s)}" for what, end_s in ends if end_s]
    return ", ".join((each.evidence, *lasting))


_CHECKS: Final[tuple[Callable[[FlightFacts], Iterator[FlightCheck]], ...]] = (
    _check_customers_served,
    _check_cluster_health,
    _check_recent_incidents,
    _check_standby_capacity,
    lambda facts: iter((*facts.witness, *facts.copy_room)),
    _check_backups,
    lambda facts: iter(facts.second_storage),
    lambda facts: iter(facts.theft),
    _check_disk_space,
    lambda facts: iter(facts.limits),
    _check_certificate_expiry,
    _check_token_expiry,
    _check_people_reachable,
    _check_ack_buttons,
    _check_outside_heartbeat,
    _check_pending_updates,
    lambda facts: (line for part in facts.parts for line in part.check_service(facts)),
    _check_dependencies,
    lambda facts: (line for part in facts.parts for line in part.check_practice(facts)),
)
