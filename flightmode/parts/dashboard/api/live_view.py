"""Collects what is true now, leaves out what the caller may not read, and renders it."""

import asyncio
from dataclasses import dataclass, replace
from typing import Final

from flightmode.api.routes.alerts import Alerts, build_alerts_answer, build_readings_answer
from flightmode.api.routes.backups import Backups, build_backups_answer
from flightmode.api.routes.build_status_response import redact_status, strip_finding
from flightmode.api.routes.record_operator_request import read_leader_history
from flightmode.api.routes.resource_limits_report import build_limits_answer
from flightmode.api.server.auth import KNOWN, OWNER, OWNER_OR_DEPUTY, CallerKind
from flightmode.api.state.response_cache import KEPT_S
from flightmode.health.facts import NO_EVIDENCE, CustomerEvidence
from flightmode.health.finding import Finding
from flightmode.health.judge_reports import describe_attention, judge_reports
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.overload_notice import check_absorbed_overload
from flightmode.health.preflight import FlightFacts
from flightmode.health.preflight_facts import FlightExpectations, build_flight_facts
from flightmode.health.silent_machines import fold_findings
from flightmode.model.app.releases import ReleasesRecord
from flightmode.model.monitoring.first_aid import Remedy
from flightmode.model.monitoring.status import Status
from flightmode.model.text.time_units import DAY_S
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.dashboard.api import diagram_layout
from flightmode.parts.dashboard.api.cached_source import CachedSource
from flightmode.parts.dashboard.api.diagram_machines import collect_machines
from flightmode.parts.dashboard.api.headline import build_headline, is_status_fresh, list_open_alerts
from flightmode.parts.dashboard.api.preflight_readiness import (
    ReadinessInputs,
    build_preflight_answers,
    run_readiness_checks,
)
from flightmode.parts.dashboard.api.release_panel import build_release_panel
from flightmode.parts.dashboard.api.render import render_template, run_in_render_thread
from flightmode.parts.dashboard.api.restore_window import describe_restore_window
from flightmode.parts.dashboard.api.sources import DashboardSources
from flightmode.parts.drills.rules.preflight import DrillFacts, build_drill_readiness
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.parts.entry.checks.rules.preflight import EntryPreflightFacts, build_entry_readiness
from flightmode.store import codec

_PARTS: Final = ("headline", "alerts", "ready", "restore", "machines", "findings", "deeds")
_MORE_PARTS: Final = ("releases", "application", "periods", "checks", "drills", "source")


@dataclass(frozen=True, slots=True)
class ViewerRights:
    """What a caller may read.  It follows the rights of the API's other endpoints."""

    names: bool
    """The alerts, and the names of databases, roles and application machines."""
    past: bool
    """The record, the drills, first aid, the releases, and which checks pass."""
    owner: bool
    """The evidence of the checks, and the queries."""

    @staticmethod
    def for_caller_kind(kind: CallerKind) -> ViewerRights:
        return ViewerRights(kind in KNOWN, kind in OWNER_OR_DEPUTY, kind in OWNER)


@dataclass(frozen=True, slots=True)
class DashboardFacts:
    """One moment, as one caller may see it.  None is unknown or withheld."""

    wall_s: float
    status: Status | None
    evidence: CustomerEvidence
    backups: Backups | None
    alerts: Alerts | None = None
    measured: ReadinessInputs | None = None
    expected: FlightExpectations | None = None
    drills: DrillFacts | None = None
    remedies: tuple[Remedy, ...] = ()
    releases: ReleasesRecord | None = None


@dataclass(frozen=True, slots=True)
class RenderedView:
    parts: dict[str, str]
    """The HTML of each element, by its name."""
    is_fresh: bool
    state: str
    """Changes when something has happened, so that the page asks for the past again."""


class LiveView:
    """Renders the present at most once at a time for each kind of caller."""

    def __init__(self, sources: DashboardSources) -> None:
        self._sources, self._api, now_s = sources, sources.api, sources.api.agent.now_s
        self._alerts = CachedSource(self._read_alerts, now_s, KEPT_S)
        self._backups = CachedSource(self._read_backups, now_s, 1.0)
        self._measured = CachedSource(self._read_measurements, now_s, 5.0)
        self._drills = CachedSource(self._read_drills, now_s, 3.0)
        self._releases = CachedSource(self._read_releases, now_s, KEPT_S)
        self._shown: dict[ViewerRights, tuple[float, asyncio.Task[RenderedView]]] = {}

    async def render_cached(self, rights: ViewerRights) -> RenderedView:
        now_s = self._api.agent.now_s()
        began_s, showing = self._shown.get(rights, (now_s, None))
        if showing is None or (showing.done() and now_s - began_s >= KEPT_S):
            showing = asyncio.create_task(self._collect_and_render(rights))
            self._shown[rights] = now_s, showing
        return await asyncio.shield(showing)

    async def leader_readings(self) -> MachineReadings | None:
        """Return what the leader's steward has measured."""
        measured, view = await self._measured.get(), self._api.agent.view
        if measured is None or view is None or view.store.state is None:
            return None
        leader = view.store.state.leader
        return next((each for each in measured.readings.nodes if each.node == leader), None)

    async def _collect_and_render(self, rights: ViewerRights) -> RenderedView:
        facts = await self._collect_facts(rights)
        return await run_in_render_thread(lambda: render_parts(facts, rights))

    async def _collect_facts(self, rights: ViewerRights) -> DashboardFacts:
        """The status is taken last, so that it is not older than a slow answer of etcd."""
        sources = self._sources
        has_app = bool(self._api.inbox.current_evidence().expected.app_machines)
        backups, alerts, measured, drills, releases = await asyncio.gather(
            self._backups.get(),
            self._alerts.get() if rights.names else _return_none(),
            self._measured.get() if rights.past else _return_none(),
            self._drills.get() if rights.past else _return_none(),
            self._releases.get() if rights.past and has_app else _return_none(),
        )
        expected = await sources.external.preflight_expectations() if sources.external else None
        wall_s, status = self._api.agent.wall_s(), sources.cluster_status()
        if not rights.names:
            return DashboardFacts(wall_s, status and redact_status(status), NO_EVIDENCE, backups, expected=expected)
        remedies = self._api.first_aid.current_remedies() if rights.past else ()
        evidence = self._api.inbox.current_evidence()
        return DashboardFacts(wall_s, status, evidence, backups, alerts, measured, expected, drills, remedies, releases)

    async def _read_alerts(self) -> Alerts:
        agent = self._api.agent
        people = () if agent.view is None else agent.view.policy.people
        return await build_alerts_answer(self._api.alert_sources, people, agent.wall_s())

    async def _read_backups(self) -> Backups:
        return await build_backups_answer(self._api.store, self._api.cluster, self._api.agent.wall_s())

    async def _read_measurements(self) -> ReadinessInputs:
        store, cluster = self._api.store, self._api.cluster
        return ReadinessInputs(
            await build_readings_answer(store, cluster),
            await build_limits_answer(store, cluster, self._api.agent.wall_s(), 0.0),
            [codec.to_data(each) for each in await read_leader_history(store, cluster, 200)],
        )

    async def _read_drills(self) -> DrillFacts:
        records = DrillRecords(self._api.store, self._api.cluster)
        return DrillFacts((await records.read()).value, await records.read_history())

    async def _read_releases(self) -> ReleasesRecord:
        return (await ReleaseRecords(self._api.store, self._api.cluster).read()).value


async def _return_none() -> None:
    return None


def render_parts(facts: DashboardFacts, rights: ViewerRights) -> RenderedView:
    """Render every part."""
    flight = _collect_flight_facts(facts)
    status = _add_reported_findings(facts.status, flight, rights)
    restorable = describe_restore_window(facts.backups, facts.wall_s, facts.expected.pace if facts.expected else None)
    has_entry = facts.expected is not None and facts.expected.has_entry
    machines = status and collect_machines(status, facts.evidence, restorable)
    why_unseen = "etcd does not answer" if rights.names else "this needs a deputy's certificate"
    values = {
        "facts": facts,
        "status": status,
        "findings": _list_shown_findings(status, rights),
        "notices": list(check_absorbed_overload(status)) if status and rights.names else [],
        "rights": rights,
        "headline": build_headline(status, facts.alerts, why_unseen),
        "alerts": list_open_alerts(facts.alerts),
        "readiness": run_readiness_checks(flight, has_entry=has_entry) if flight and rights.past else None,
        "restorable": restorable,
        "releases": facts.releases and build_release_panel(facts.releases, facts.evidence.expected.workers),
        "machines": machines,
        "drawings": {"wide": diagram_layout.lay_out_wide(machines), "narrow": diagram_layout.lay_out_narrow(machines)}
        if machines
        else {},
    }
    parts: dict[str, str] = {name: render_template(name, **values) for name in (*_PARTS, *_MORE_PARTS)}
    state = status and f"{status.state and status.state.term} {status.customers} {status.green}"
    return RenderedView(parts, is_status_fresh(status), state or "")


def _list_shown_findings(status: Status | None, rights: ViewerRights) -> list[Finding]:
    """Return one finding for each cause, as `flightmode status` does.  Hidden texts can't be joined."""
    found = list(status.findings) if status else []
    return fold_findings(found) if rights.names else found


def _add_reported_findings(status: Status | None, flight: FlightFacts | None, rights: ViewerRights) -> Status | None:
    """Add what `flightmode status` adds.  Only the owner may read the evidence."""
    found = [x for x in judge_reports(replace(flight, until_wall_s=0.0)) if x.is_concern] if flight else []
    if status is None or not found:
        return status
    added = [strip_finding(each) for each in found if rights.owner]
    is_pending = all(finding.pending for finding in found)
    headline = describe_attention(status.writes, is_pending=is_pending) if status.green else status.headline
    return replace(status, findings=(*status.findings, *added), green=False, headline=headline)


def _collect_flight_facts(facts: DashboardFacts) -> FlightFacts | None:
    """Return None without a fresh status."""
    status, entry, expected = facts.status, facts.evidence.entry, facts.expected
    if status is None or not is_status_fresh(status) or expected is None:
        return None
    seen = None if entry is None else entry.seen
    answers = build_preflight_answers(status, facts.alerts, facts.backups, facts.measured)
    parts = [build_entry_readiness(EntryPreflightFacts(seen))] if expected.has_entry else []
    answers = replace(answers, parts=(*parts, build_drill_readiness(facts.drills, has_entry=expected.has_entry)))
    return build_flight_facts(answers, expected, facts.wall_s, facts.wall_s + DAY_S)
