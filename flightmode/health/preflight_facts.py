"""Converts the answers of the nodes' APIs into the facts for the flight checks.  Pure."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from flightmode.errors import JobCutOff, JobFailed, JobMissed, JobsUnknown, ReachTested
from flightmode.errors.node_reports import SlotsLost
from flightmode.health import finding_codes as lacks
from flightmode.health.finding import Finding
from flightmode.health.preflight import CALM_S, FlightFacts, PartReadiness
from flightmode.health.reported_facts import (
    BackupPace,
    DatesReport,
    DependenciesReport,
    DependencyState,
    ExpiringToken,
    ReportedReadings,
)
from flightmode.model.cluster.cluster_state import read_term_cause
from flightmode.model.monitoring.resource_limits import LimitsReport
from flightmode.model.monitoring.status import Status

_ADVICE: Final = (lacks.IndexesOutdated.code, lacks.WitnessLacksWal.code)

_BROKEN: Final = frozenset(each.code for each in (JobCutOff, JobFailed, JobMissed, JobsUnknown, SlotsLost))
"""These alerts stop a flight, although no rule here sees their cause.  The others of that kind are notes."""
_AWAY: Final = frozenset(
    each.code for each in (lacks.NodeSilent, lacks.MachineDown, lacks.StandbyAstray, lacks.EtcdVoteMissing)
)
"""Codes of absent nodes.  Even as mere warnings, they rule out a calm day."""

Body = Mapping[str, Any]


ASKED: Final = ("/alerts", "/backups", "/readings", "/history?count=200", "/limits")
"""Where `FlightApiAnswers` come from, beside /status, in the order of its fields."""


@dataclass(frozen=True, slots=True)
class FlightApiAnswers:
    """The API's answers.

    None means that no node could answer, which the checks turn into a NO-GO.
    """

    status: Status
    alerts: Body | None
    backups: Body | None
    readings: ReportedReadings | None
    history: Sequence[Body] | None
    """The last changes of leader, as `GET /history` has them."""
    limits: Sequence[LimitsReport] | None = None
    parts: Sequence[PartReadiness] = ()


@dataclass(frozen=True, slots=True)
class FlightExpectations:
    """What flightmode.toml configures."""

    people: Mapping[str, str]
    """Each person's display name."""
    services: Sequence[str]
    tokens: Sequence[ExpiringToken] = ()
    app_certificates: Mapping[str, float] = field(default_factory=dict)
    """When each application machine's certificate expires, as far as this machine knows."""
    deputies: Collection[str] = ()
    """Keys of `people`."""
    websites: Sequence[str] = ()
    has_heartbeat: bool = False
    broken_buttons: Sequence[str] = ()
    has_entry: bool = False
    has_second_storage: bool = False
    pace: BackupPace | None = field(default_factory=BackupPace)
    requires_backups: bool = False
    app_machines: Sequence[str] = ()


def build_flight_facts(
    answers: FlightApiAnswers, expected: FlightExpectations, wall_s: float, until_wall_s: float
) -> FlightFacts:
    """Collect the facts that the checks need."""
    status, alerts, found = answers.status, answers.alerts, answers.readings or ReportedReadings()
    databases = [each.name for each in status.nodes if each.kind != "witness"]
    ends = {each.name: each.certificate_ends_wall_s for each in status.nodes}
    alarms = None if alerts is None or not alerts["heard"] else _list_recent_alarms(alerts, wall_s)
    cleared = [each["cleared_wall_s"] for each in alarms or ()]
    births = (each["wall_s"] for each in answers.history or () if each["previous"] is None)
    dates = found.dates or DatesReport()
    # A steward's failed lookup may be an hour old, so only its last known date counts.
    tokens = (replace(each, problem="") for each in dates.tokens if each.ends_wall_s or not each.problem)
    people = _label_people(expected.people)
    return FlightFacts(
        wall_s=wall_s,
        until_wall_s=until_wall_s,
        headline=status.headline,
        lacks=_list_status_problems(status),
        alerts=[] if alerts is None else _list_open_alerts(alerts),
        status=status,
        primary=status.writes,
        standbys=[each for each in databases if each != status.writes],
        last_failover_wall_s=_last_failover_s(answers.history or (), answers.parts),
        failovers_seen=answers.history is not None,
        alarms=None if alarms is None else [f"{e['code']} {e['cause']}" for e in alarms],
        alarms_ended_wall_s=None if None in cleared else max(cleared, default=None),
        alarms_machine=_find_machine_behind(alarms or (), status),
        customers=status.customers,
        born_wall_s=max(births, default=None),
        limits=answers.limits,
        parts=answers.parts,
        backups=answers.backups,
        pace=expected.pace,
        requires_backups=expected.requires_backups,
        expects_second_storage=expected.has_second_storage,
        readings={each.node: each for each in found.nodes},
        app_updates=found.app_updates,
        app_machines=expected.app_machines,
        heard=[each.name for each in status.nodes if each.heard],
        databases=databases,
        machines=[each.name for each in status.nodes],
        certificates_end_wall_s=min((each for each in ends.values() if each), default=None),
        certificates_unseen=[name for name, each in ends.items() if each is None],
        answered=None if alerts is None else _last_ack_by_person(people, alerts),
        asked={} if alerts is None else _last_test_by_person(people, alerts),
        dependencies=_list_services(expected, found, wall_s),
        heartbeat=found.heartbeat,
        expects_heartbeat=expected.has_heartbeat,
        broken_buttons=expected.broken_buttons,
        tokens=(*expected.tokens, *(each for each in tokens if each not in expected.tokens)),
        domains=dates.domains,
        dates_wall_s=dates.wall_s,
        has_entry=expected.has_entry,
        app_certificates=expected.app_certificates,
        unreached={} if alerts is None else _unreached_people(people, alerts),
        deputies=[people[key] for key in expected.deputies],
    )


def _list_status_problems(status: Status) -> Sequence[Finding]:
    return [replace(each, can_wait=each.code in _ADVICE) for each in status.findings]


def _last_failover_s(history: Sequence[Body], parts: Sequence[PartReadiness]) -> float | None:
    """Return the time of the last failover that no part has caused on purpose.

    It also counts if a switchover has since moved the primary back.
    """
    times = (
        each["wall_s"]
        for each in history
        if each["previous"] not in (None, each["leader"])
        and not read_term_cause(each).is_planned
        and not any(part.caused_failover(each["previous"], each["term"], each["wall_s"]) for part in parts)
    )
    return max(times, default=None)


def _list_recent_alarms(alerts: Body, wall_s: float) -> Sequence[Body]:
    """List the alarms and absent nodes that are current or from the last day,
    without test alerts."""
    return [
        each
        for each in alerts["alerts"]
        if (each["level"] == "alarm" or (each["code"] in _AWAY and each["told"]))
        and each["code"] != ReachTested.code
        and (each["cleared_wall_s"] is None or wall_s - each["cleared_wall_s"] < CALM_S)
    ]


def _find_machine_behind(alarms: Sequence[Body], status: Status) -> str | None:
    """Return the silent machine that explains all these alarms, if one does."""
    marks = {(each.code, each.node or ""): each.silent_machine for each in status.findings}
    causes = {None if x["cleared_wall_s"] else marks.get((x["code"], x.get("node", ""))) for x in alarms}
    return causes.pop() if len(causes) == 1 else None


def _list_open_alerts(alerts: Body) -> list[Finding]:
    return [
        Finding(x["code"], x["level"], x["cause"], x["command"], can_wait=x["code"] not in _BROKEN)
        for x in alerts["alerts"]
        if x["cleared_wall_s"] is None
        and x.get("present", True)
        and x["level"] != "news"
        and x["code"] != ReachTested.code
    ]


def _label_people(names: Mapping[str, str]) -> dict[str, str]:
    """Add the key to a display name that several people have, so that one's answer can't count for another."""
    counts = Counter(names.values())
    return {key: name if counts[name] == 1 else f"{name} ({key})" for key, name in names.items()}


def _last_ack_by_person(people: Mapping[str, str], alerts: Body) -> dict[str, float | None]:
    return {people.get(each["who"], each["who"]): each["answered_wall_s"] for each in alerts["people"]}


def _last_test_by_person(people: Mapping[str, str], alerts: Body) -> dict[str, float | None]:
    return {people.get(each["who"], each["who"]): each.get("asked_wall_s") for each in alerts["people"]}


def _unreached_people(people: Mapping[str, str], alerts: Body) -> dict[str, str]:
    """Return why each unreached person was not reached."""
    return {
        people.get(each["who"], each["who"]): each["unreached"] for each in alerts["people"] if each.get("unreached")
    }


def _list_services(expected: FlightExpectations, found: ReportedReadings, wall_s: float) -> Sequence[DependencyState]:
    """Return each configured service's state.  One that was not checked recently counts as failing."""
    report = DependenciesReport(found.dependencies_wall_s or 0.0, found.dependencies)
    known = {each.name: each for each in report.list_fresh(wall_s)}
    return [
        known.get(name, DependencyState(name, False, "", is_own=name in expected.websites))
        for name in dict.fromkeys((*expected.websites, *expected.services, *known))
    ]
