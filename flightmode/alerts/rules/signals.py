"""Turns findings into signals: one for each thing that is wrong now, with its level and its delay.

A signal has no history; `book.py` turns it into an alert.  `signals_from_status` reads the findings
of `flightmode status`.  All that affect customers become one outage signal, which is an alarm within
seconds.  Most others begin as a warning after a delay, because most problems resolve themselves.
`signals_from_findings` is for findings that bring their own level and delay.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.alerts.rules.availability import ServiceLevel
from flightmode.errors import AgentsSilent, FailoverWorked
from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.errors.notify import UpgradeGivenUp
from flightmode.health import entry_finding_codes, finding_codes
from flightmode.health.cache_finding_codes import CacheDown, CacheFull
from flightmode.health.disk_checks import check_copy_room
from flightmode.health.external_service_checks import ServiceOutOfReach, ServiceUnproved
from flightmode.health.finding import Finding, Level, warn
from flightmode.health.overload_notice import check_absorbed_overload
from flightmode.health.release_finding_codes import GoingBackFailed, PreviousReleaseFails
from flightmode.health.silent_machines import add_effects, find_lead
from flightmode.health.worker_finding_codes import WORK_STOPS, FilesOnOneMachine, WorkerNowhere
from flightmode.model.app.worker_lease import TAKE_OVER_S
from flightmode.model.cluster.old_sentences import parse_service_level, says_customers_are_fine
from flightmode.model.monitoring.status import Status, StatusTerm
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.model.web.entry import PLANNED_S

# What a signal says about customers.  This is the title of its messages.
CUSTOMERS_UNAFFECTED: Final = "Your customers notice nothing."
ATTENTION: Final = "Something needs your attention."
"""Replaces the claim that customers are fine while they are affected, or while that is unknown."""
STOPPED: Final = "Your customers can't save anything."
HURT: Final = "Your customers get errors or have to wait."
PERHAPS: Final = "Your customers probably can't save anything."
"""For a node that can't tell whether it is cut off, or is the last one left."""
_NO_REDUNDANCY: Final = "Your customers are served, but the next failure would stop them."
_CERTIFICATE_EXPIRES: Final = "Your customers are served, but a certificate expires soon."
_NO_CACHE: Final = "Your application has no cache, so your customers may get errors."
_CACHE_FULL: Final = "Your cache is about to refuse new tasks, so your customers may get errors."
_DATA_LOST: Final = "Some of what your customers have saved may be missing."
_DEPLOY_FAILED: Final = "Your customers got errors after a deploy, and may still get them."
_WORK_STOPPED: Final = "Your customers are served, but background work may have stopped."

# How long a problem must last before anybody is told.
FAILOVER_S: Final = 8.0
"""A normal failover is over by then, so only what lasts longer is an alarm."""
_MEASURED_OUTAGE_S: Final = 3.0
"""Measured errors have already lasted.  With a check every 5 s, the alarm is sent within `FAILOVER_S`."""
_DNS_REMOVAL_S: Final = 25.0
"""A dead address is out of DNS by then, even if the duty `dns` has to pass to another node."""
_CACHE_BURST_S: Final = 25.0
"""By then the steward has seen a full cache three times, so it is not just a burst of writes."""
_RECOVERY_S: Final = 120.0
"""A machine that reboots, or a standby that catches up, is back by then."""
_URGENT_WARNING_S: Final = 1800.0
"""After this time, a warning that the next failure would cause an outage becomes an alarm."""
_DELIBERATE_S: Final = 4 * 3600.0
"""The delay for a state that people already know of."""

# How far an outage is backdated on a node that has lost etcd.
_MEMBER_FRESH_S: Final = 3.0
"""After this time without etcd, a node counts the others as silent (`Policy.member_fresh_s`)."""
_MAX_BACKDATE_S: Final = 6.0
"""This is how late a steward may check.  A longer outage is not certain: etcd may be down for hours
while the nodes serve, and one of them may then be cut off briefly."""

# Which findings get which treatment.
BLIND: Final = AgentsSilent.code
"""The code of the signal that no node answers."""
STOPS_CUSTOMERS: Final = frozenset({finding_codes.NobodyServes.code, finding_codes.PrimaryLost.code})
NO_PRIMARY: Final = STOPS_CUSTOMERS | {BLIND}
"""The codes that appear for a moment during a failover or a restart."""
_OLD_OUTAGE_CODES: Final = frozenset(
    {
        finding_codes.NobodyServes.code,
        finding_codes.PrimaryLost.code,
        finding_codes.StatementsFail.code,
        finding_codes.ClientsTurnedAway.code,
        finding_codes.ProxySilent.code,
        finding_codes.SiteDown.code,
        finding_codes.WritesFail.code,
        AgentsSilent.code,
    }
)
"""These mark an outage in a book that an older release wrote, without `AlertSignal.hurts`."""
_FIXED_BY_DNS: Final = frozenset({entry_finding_codes.DeadAddress.code, entry_finding_codes.AddressFails.code})
"""A steward usually ends these outages itself, by removing the address from DNS."""
_CHOSEN: Final = frozenset(
    {
        entry_finding_codes.SingleEntry.code,
        entry_finding_codes.DnsUnmanaged.code,
        entry_finding_codes.SiteNotUp.code,
        FilesOnOneMachine.code,
    }
)
"""The user may want these permanently.  See `AlertSignal.chosen`."""
_DELIBERATE: Final = _CHOSEN | {
    finding_codes.Paused.code,
    finding_codes.RestartPending.code,
    finding_codes.ProxySharesUser.code,
    finding_codes.RenewalUnfinished.code,
}
"""A person has chosen these states, is working on them, or has left them for later."""
_PROBE_DELAYS_S: Final = {ServiceOutOfReach.code: 600.0, ServiceUnproved.code: _DELIBERATE_S}
"""Providers have short outages.  A rolling upgrade leaves nodes without probe results for a while,
and a silent steward has its own alert."""
_DIRECT_ALARMS: Final = {
    StandbyWasAhead.code: (_DATA_LOST, 0.0),
    GoingBackFailed.code: (_DEPLOY_FAILED, 0.0),
    PreviousReleaseFails.code: (_DEPLOY_FAILED, 0.0),
    CacheDown.code: (_NO_CACHE, _RECOVERY_S),
    CacheFull.code: (_CACHE_FULL, _CACHE_BURST_S),
}
"""These are alarms from the start, each with its sentence about customers and its delay."""
_IGNORED: Final = frozenset({finding_codes.NoCluster.code, entry_finding_codes.InMaintenance.code})
"""Without a cluster there are no customers.  Maintenance raises an alert only once it has become an outage."""


class AlertLevel(StrEnum):
    """The severity of a signal."""

    NEWS = "news"
    """Only for the daily digest, such as a failover that worked."""
    WARNING = "warning"
    """A quiet message: nothing is lost yet, and a person should act within days."""
    ALARM = "alarm"
    """Repeated, and passed on to further people, until somebody acknowledges it."""


LOUDNESS: Final = {AlertLevel.NEWS: 0, AlertLevel.WARNING: 1, AlertLevel.ALARM: 2}


@dataclass(frozen=True, slots=True)
class AlertSignal:
    """Something that is wrong now.  It is stored in the alert book, so its field names must not change."""

    code: str
    """Such as FM602.  Each code has a section in the runbook."""
    subject: str
    """The node or thing that it is about.  Empty for the whole cluster."""
    level: AlertLevel
    customers: str
    """What customers notice, as a sentence."""
    cause: str
    command: str
    """What to run first."""
    after_s: float = 0.0
    """How long it must last before anybody is told, because most problems resolve themselves."""
    person: str = ""
    """The only recipient of a test alert.  Empty for an ordinary alert."""
    alarm_after_s: float = 0.0
    """How long a warning may last unacknowledged before it is an alarm at any hour.  0 if it is not that urgent."""
    lasted_s: float = 0.0
    """How long it has already lasted, so that a late check does not restart the delay."""
    hurts: bool = False
    """Whether it is an outage, and so stands for everything that affects customers now."""
    causes: tuple[str, ...] = ()
    """The further causes of an outage."""
    codes: tuple[str, ...] = ()
    """The codes of an outage's further findings."""
    since_wall_s: float | None = None
    """When the problem began, if its check knows that."""
    hurts_at_wall_s: float | None = None
    """The deadline: when it will do damage if nobody acts.  It is in the past if the damage is already growing."""
    chosen: bool = False
    """Whether the user may want this state permanently.  Such a warning is sent once, and never escalates."""
    reassures: bool | None = None
    """Whether `customers` says that they are fine.  None if an older release wrote it."""
    got: ServiceLevel | None = None
    """The service level that `customers` describes in an outage.  None if an older release wrote it."""

    @property
    def key(self) -> str:
        """Identifies the problem, however its wording changes."""
        return f"{self.code} {self.subject}".rstrip()

    @property
    def problem_key(self) -> str:
        """Like `key`, but the same for all causes of an outage."""
        return "outage" if self.is_outage else self.key

    @property
    def is_outage(self) -> bool:
        return self.hurts or (self.code in _OLD_OUTAGE_CODES and self.level is AlertLevel.ALARM)

    @property
    def service_level(self) -> ServiceLevel:
        """What customers get in this outage."""
        return self.got or ServiceLevel(parse_service_level(self.customers))

    @property
    def is_reassuring(self) -> bool:
        """Whether it says that customers are fine."""
        return says_customers_are_fine(self.customers, self.reassures)


def signals_from_status(status: Status) -> tuple[AlertSignal, ...]:
    """Return the signals for one node's /status.  An outage is one signal, and comes first."""
    signals = []
    outage = _outage_signal(status)
    if outage is not None:
        signals.append(outage)

    probe_findings = []
    findings = _non_outage_findings(status)
    for bare_finding in findings:
        finding = add_effects(bare_finding, findings)
        if finding.code in _PROBE_DELAYS_S:
            # One provider or one firewall can fail the probes of many nodes, so they share an alert.
            after_s = _PROBE_DELAYS_S[finding.code]
            probe_findings.append(replace(finding, level=Level.WARNING, node=None, after_s=after_s))
        else:
            signals.append(_signal_from_status_finding(finding, status.wall_s))
    signals += signals_from_findings(
        (*probe_findings, *_check_major_upgrade(status), *check_copy_room(status), *check_absorbed_overload(status))
    )

    signal_by_key = {signal.key: signal for signal in signals}
    return tuple(signal_by_key.values())


def _outage_signal(status: Status) -> AlertSignal | None:
    """Build the one signal for all findings that affect customers, or return None if there is no outage."""
    findings = _outage_findings(status)
    if not findings:
        # A node that has never read etcd has a finding, unless a drill explains it.
        if status.has_never_read_etcd and status.findings:
            return _build_lone_start_signal(status.node)
        return None

    first, *further = findings
    has_no_primary = first.code in STOPS_CUSTOMERS
    if has_no_primary:
        after_s = FAILOVER_S
    elif all(finding.code in _FIXED_BY_DNS for finding in findings):
        after_s = _DNS_REMOVAL_S
    else:
        after_s = _MEASURED_OUTAGE_S

    lasted_s = 0.0
    if has_no_primary and not status.store_reachable:
        cut_off_s = (status.store_age_s or 0.0) - _MEMBER_FRESH_S
        lasted_s = min(max(cut_off_s, 0.0), _MAX_BACKDATE_S)

    # If a silent machine explains the first finding, the machine's finding gives the cause and the advice.
    lead = find_lead(first, status.findings)
    return replace(
        _build_outage_alarm(first.code, service_level_from_status(status), lead.what, lead.remedy),
        subject=first.node or "",
        after_s=after_s,
        lasted_s=lasted_s,
        causes=tuple(finding.what for finding in findings if finding != lead),
        codes=tuple(dict.fromkeys(finding.code for finding in further)),
    )


def _build_lone_start_signal(node: str) -> AlertSignal:
    """Build the outage signal of a node that has started without a quorum in etcd.

    After a power cut everywhere, it may be the only node that can send an alarm.  The delay gives
    the others time to boot.
    """
    cause = f"{node} has started, but etcd has had no majority since. Start the other machines."
    command = "flightmode explain two-machines-gone"
    return _build_outage_alarm(finding_codes.PrimaryLost.code, ServiceLevel.UNKNOWN, cause, command)


def _build_outage_alarm(code: str, level: ServiceLevel, cause: str, command: str) -> AlertSignal:
    """Build an outage signal, with the long delay of an outage that nobody has measured."""
    if level is ServiceLevel.STOPPED:
        customers = STOPPED
    elif level is ServiceLevel.HURT:
        customers = HURT
    else:
        customers = PERHAPS
        level = ServiceLevel.PROBABLY_STOPPED
    after_s = 3 * FAILOVER_S
    return AlertSignal(
        code, "", AlertLevel.ALARM, customers, cause, command, after_s, hurts=True, reassures=False, got=level
    )


def _signal_from_status_finding(finding: Finding, wall_s: float) -> AlertSignal:
    """Build the signal of a finding that is not part of an outage.

    Most begin as a warning even if the agent calls them an alarm, because an agent's alarm only
    says what the next failure would do.
    """
    code = finding.code
    if code in _DIRECT_ALARMS:
        customers, after_s = _DIRECT_ALARMS[code]
        return build_signal(replace(finding, level=Level.ALARM, customers=customers, after_s=after_s))

    level = Level.NOTE if code in _CHOSEN else Level.WARNING
    after_s = _DELIBERATE_S if code in _DELIBERATE else _RECOVERY_S
    signal = build_signal(replace(finding, level=level, after_s=after_s))
    if code in WORK_STOPS:
        # A worker that moves runs nowhere for a while.  These delays allow for a flight, which halves them.
        after_s = 3 * TAKE_OVER_S if code == WorkerNowhere.code else 1.5 * _RECOVERY_S
        return replace(signal, level=AlertLevel.ALARM, customers=_WORK_STOPPED, after_s=after_s)
    if finding.level == Level.ALARM and code not in _DELIBERATE:
        # A problem with a deadline ahead escalates by that deadline instead, and not at night.
        has_deadline_ahead = finding.hurts_at_wall_s is not None and finding.hurts_at_wall_s > wall_s
        signal = replace(
            signal,
            customers=_CERTIFICATE_EXPIRES if code in entry_finding_codes.EXPIRIES else _NO_REDUNDANCY,
            alarm_after_s=0.0 if has_deadline_ahead else _URGENT_WARNING_S,
        )
    if code == entry_finding_codes.Drained.code:
        return replace(signal, after_s=PLANNED_S, alarm_after_s=PLANNED_S + _URGENT_WARNING_S)
    return signal


def _check_major_upgrade(status: Status) -> tuple[Finding, ...]:
    """Warn of a major upgrade that has just failed, because the owner may have stopped watching the command.

    An outage that it caused has its own alarm.
    """
    upgrade = status.major_upgrade
    if upgrade is None or not upgrade.just_failed:
        return ()
    return (warn(UpgradeGivenUp, upgrade.says, customers="Your customers had to wait, and no data was lost."),)


def service_level_from_status(status: Status) -> ServiceLevel:
    """Return what customers get according to one node's /status."""
    findings = _outage_findings(status)
    if not findings:
        if status.customers == CustomerVerdict.SERVED:
            return ServiceLevel.SERVED
        if status.customers == CustomerVerdict.MAINTENANCE:
            return ServiceLevel.HURT
        return ServiceLevel.UNKNOWN if status.writes is None else ServiceLevel.UNMEASURED
    first = findings[0]
    if status.customers == CustomerVerdict.STOPPED:
        may_be_cut_off = first.code in STOPS_CUSTOMERS and not status.store_reachable
        return ServiceLevel.PROBABLY_STOPPED if may_be_cut_off else ServiceLevel.STOPPED
    return ServiceLevel.UNKNOWN if status.customers == CustomerVerdict.UNKNOWN else ServiceLevel.HURT


def map_effects_to_leads(status: Status) -> dict[str, str]:
    """Map the key of each signal that a silent machine explains to the key of that machine's signal."""
    findings = _non_outage_findings(status)
    lead_keys = {}
    for finding in findings:
        lead = find_lead(finding, findings)
        if lead != finding:
            lead_keys[build_signal(finding).key] = build_signal(lead).key
    return lead_keys


def _outage_findings(status: Status) -> Sequence[Finding]:
    """Return the findings that affect customers."""
    return [finding for finding in status.findings if _affects_customers(finding)]


def _non_outage_findings(status: Status) -> list[Finding]:
    findings = status.findings
    return [finding for finding in findings if finding.code not in _IGNORED and not _affects_customers(finding)]


def _affects_customers(finding: Finding) -> bool:
    return finding.hurts or finding.code in STOPS_CUSTOMERS


def signals_from_findings(findings: Iterable[Finding]) -> tuple[AlertSignal, ...]:
    """Return one signal for each code and subject, so that twenty findings about sequences are one alert."""
    groups: dict[tuple[str, str], list[Finding]] = {}
    for finding in findings:
        if finding.level not in (Level.OK, Level.DOUBT):
            groups.setdefault((finding.code, _subject_of(finding)), []).append(finding)
    return tuple(build_signal(*group) for group in groups.values())


def build_signal(*findings: Finding) -> AlertSignal:
    """Build one signal from findings about the same thing.  The most urgent one sets the level and the delay."""
    most_urgent = min(findings, key=_urgency_rank)
    is_note = most_urgent.level == Level.NOTE
    clauses = [finding.what.removesuffix(".") for finding in findings[:-1]]
    clauses.append(findings[-1].what)
    deadlines = [finding.hurts_at_wall_s for finding in findings if finding.hurts_at_wall_s is not None]
    return AlertSignal(
        code=most_urgent.code,
        subject=_subject_of(most_urgent),
        level=AlertLevel.WARNING if is_note else AlertLevel(most_urgent.level),
        customers=most_urgent.customers or CUSTOMERS_UNAFFECTED,
        cause="; ".join(clauses),
        command=most_urgent.remedy,
        after_s=most_urgent.after_s,
        since_wall_s=most_urgent.since_wall_s,
        hurts_at_wall_s=min(deadlines, default=None),
        chosen=is_note,
        reassures=not most_urgent.customers,
    )


def _urgency_rank(finding: Finding) -> int:
    """Rank alarms first and notes last."""
    if finding.level == Level.ALARM:
        return 0
    return 2 if finding.level == Level.NOTE else 1


def _subject_of(finding: Finding) -> str:
    return finding.subject or finding.node or ""


def no_agent_answers_signal(nodes: Sequence[str]) -> AlertSignal:
    """Build the signal that no agent answers, not even the one on this steward's machine."""
    cause = f"None of the agents of {', '.join(nodes)} answers."
    command = f"on {nodes[0]}: systemctl status flightmode-agent" if nodes else "flightmode status"
    return _build_outage_alarm(BLIND, ServiceLevel.UNKNOWN, cause, command)


def failover_signal(state: StatusTerm) -> AlertSignal | None:
    """Build the news of a failover that worked.  Return None if the leader stayed, or the change was planned."""
    if state.previous in (None, state.leader) or state.term_cause.is_planned:
        return None
    return AlertSignal(
        code=FailoverWorked.code,
        subject=f"term {state.term}",
        level=AlertLevel.NEWS,
        customers="Your customers waited for a moment.",
        cause=f"{state.leader} took over from {state.previous}: {state.reason}.",
        command="flightmode why",
        reassures=False,
    )


def shorten_delays_for_flight(signal: AlertSignal) -> AlertSignal:
    """Shorten a signal's delays during a flight, because a deputy needs longer to help.

    The first delay is halved, but not to below the time that a failover takes.
    """
    halved_s = max(signal.after_s / 2, FAILOVER_S)
    return replace(signal, after_s=min(signal.after_s, halved_s), alarm_after_s=signal.alarm_after_s / 3)
