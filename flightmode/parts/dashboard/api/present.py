"""Collects what is true now, leaves out what the caller may not read, and renders it."""

import asyncio
from dataclasses import dataclass, replace
from typing import Final

from flightmode.api.routes.alerts import Alerts, ReadingStatus, alerts_of, readings_of
from flightmode.api.routes.backups import Backups, backups_of
from flightmode.api.routes.limits import limits_of
from flightmode.api.routes.requests import histories
from flightmode.api.routes.status import ClusterStatus, without_names
from flightmode.api.server.auth import KNOWN, OWNER, OWNER_OR_DEPUTY, Kind
from flightmode.api.state.cache import KEPT_S
from flightmode.model.first_aid import Remedy
from flightmode.parts.dashboard.api import drawing
from flightmode.parts.dashboard.api.headline import headline_of, is_fresh, open_alerts
from flightmode.parts.dashboard.api.machines import machines_of
from flightmode.parts.dashboard.api.means import Means
from flightmode.parts.dashboard.api.readiness import Measured, Readiness, answers_of, readiness_of
from flightmode.parts.dashboard.api.recent import Recent
from flightmode.parts.dashboard.api.render import aside, render
from flightmode.parts.dashboard.api.restorable import restorable_of
from flightmode.parts.drills.rules.preflight import DrillFacts
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.parts.entry.rules.preflight import EntryFacts
from flightmode.preflight.evidence import NO_EVIDENCE, Evidence
from flightmode.preflight.flight import DAY_S
from flightmode.preflight.flight_facts import Expected, facts_from
from flightmode.store import codec

_PARTS: Final = ("headline", "alerts", "ready", "restore", "machines", "findings", "deeds")
_MORE_PARTS: Final = ("application", "periods", "checks", "drills", "source")


@dataclass(frozen=True, slots=True)
class Rights:
    """What a caller may read.  It follows the rights of the API's other endpoints."""

    names: bool
    """The alerts, and the names of databases, roles and application machines."""
    past: bool
    """The record, the drills, first aid, and which checks pass."""
    owner: bool
    """The evidence of the checks, and the queries."""

    @staticmethod
    def of(kind: Kind) -> "Rights":
        return Rights(kind in KNOWN, kind in OWNER_OR_DEPUTY, kind in OWNER)


@dataclass(frozen=True, slots=True)
class Facts:
    """One moment, as one caller may see it.  None is unknown or withheld."""

    wall_s: float
    status: ClusterStatus | None
    evidence: Evidence
    backups: Backups | None
    alerts: Alerts | None = None
    measured: Measured | None = None
    expected: Expected | None = None
    drills: DrillFacts | None = None
    remedies: tuple[Remedy, ...] = ()


@dataclass(frozen=True, slots=True)
class Shown:
    parts: dict[str, str]
    """The HTML of each element, by its name."""
    is_fresh: bool
    state: str
    """Changes when something has happened, so that the page asks for the past again."""


class Present:
    """Renders the present at most once at a time for each kind of caller."""

    def __init__(self, means: Means) -> None:
        self._means, now_s = means, means.face.now_s
        self._alerts = Recent(self._read_alerts, now_s, KEPT_S)
        self._backups = Recent(self._read_backups, now_s, 1.0)
        self._measured = Recent(self._read_measured, now_s, 5.0)
        self._drills = Recent(self._read_drills, now_s, 3.0)
        self._shown: dict[Rights, tuple[float, asyncio.Task[Shown]]] = {}

    async def shown(self, rights: Rights) -> Shown:
        now_s = self._means.face.now_s()
        began_s, showing = self._shown.get(rights, (now_s, None))
        if showing is None or (showing.done() and now_s - began_s >= KEPT_S):
            showing = asyncio.create_task(self._show(rights))
            self._shown[rights] = now_s, showing
        return await asyncio.shield(showing)

    async def readings(self) -> ReadingStatus | None:
        """Return what the leader's steward has measured."""
        measured, view = await self._measured.get(), self._means.face.view
        if measured is None or view is None or view.store.state is None:
            return None
        leader = view.store.state.leader
        return next((each for each in measured.readings.nodes if each.node == leader), None)

    async def _show(self, rights: Rights) -> Shown:
        facts = await self._facts(rights)
        return await aside(lambda: shown_of(facts, rights))

    async def _facts(self, rights: Rights) -> Facts:
        """The status is taken last, so that it is not older than a slow answer of etcd."""
        means = self._means
        backups, alerts, measured, drills = await asyncio.gather(
            self._backups.get(),
            self._alerts.get() if rights.names else _nothing(),
            self._measured.get() if rights.past else _nothing(),
            self._drills.get() if rights.past else _nothing(),
        )
        expected = await means.outside.expected() if rights.past and means.outside else None
        wall_s, status = means.face.wall_s(), means.status()
        if not rights.names:
            return Facts(wall_s, status and without_names(status), NO_EVIDENCE, backups)
        remedies = means.aid.fresh_plan() if rights.past else ()
        evidence = means.inbox.evidence()
        return Facts(
            wall_s, status, evidence, backups, alerts, measured, expected, drills, remedies
        )

    async def _read_alerts(self) -> Alerts:
        face = self._means.face
        people = () if face.view is None else face.view.policy.people
        return await alerts_of(self._means.sources, people, face.wall_s())

    async def _read_backups(self) -> Backups:
        sources = self._means.sources
        return await backups_of(sources.store, sources.cluster, self._means.face.wall_s())

    async def _read_measured(self) -> Measured:
        store, cluster = self._means.sources.store, self._means.sources.cluster
        return Measured(
            await readings_of(store, cluster),
            await limits_of(store, cluster, self._means.face.wall_s(), 0.0),
            [codec.to_data(each) for each in await histories(store, cluster, 200)],
        )

    async def _read_drills(self) -> DrillFacts:
        records = DrillRecords(self._means.sources.store, self._means.sources.cluster)
        return DrillFacts((await records.read()).value, await records.history())


async def _nothing() -> None:
    return None


def shown_of(facts: Facts, rights: Rights) -> Shown:
    """Render every part."""
    status, restorable = facts.status, restorable_of(facts.backups, facts.wall_s)
    machines = status and machines_of(status, facts.evidence, restorable)
    why_unseen = "etcd does not answer" if rights.names else "this needs a deputy's certificate"
    values = {
        "facts": facts,
        "status": status,
        "rights": rights,
        "headline": headline_of(status, facts.alerts, why_unseen),
        "alerts": open_alerts(facts.alerts),
        "readiness": _readiness(facts),
        "restorable": restorable,
        "machines": machines,
        "drawings": {"wide": drawing.wide(machines), "narrow": drawing.narrow(machines)}
        if machines
        else {},
    }
    parts: dict[str, str] = {name: render(name, **values) for name in (*_PARTS, *_MORE_PARTS)}
    state = status and f"{status.state and status.state.term} {status.customers} {status.green}"
    return Shown(parts, is_fresh(status), state or "")


def _readiness(facts: Facts) -> Readiness | None:
    """Return None without a fresh status, and for a caller who may not see the checks."""
    status, entry, expected = facts.status, facts.evidence.entry, facts.expected
    if status is None or not is_fresh(status) or expected is None:
        return None
    seen = None if entry is None else entry.seen
    answers = answers_of(status, facts.alerts, facts.backups, facts.measured)
    answers = replace(
        answers, entry=EntryFacts(seen) if expected.has_entry else None, drills=facts.drills
    )
    return readiness_of(facts_from(answers, expected, facts.wall_s, facts.wall_s + DAY_S))
