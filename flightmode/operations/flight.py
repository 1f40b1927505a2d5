"""`flightmode preflight`, `fly` and `land`: before, during and after the owner's absence."""

import asyncio
import math
import os
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from flightmode.alert.from_status import STOPPED, STOPS_CUSTOMERS
from flightmode.alert.stretches import HOLDS_S, Got, Stretch, combined, seconds
from flightmode.config.derive import list_database_nodes
from flightmode.config.proxy_sharing import describe_sharing
from flightmode.errors import FlightmodeError
from flightmode.model.first_aid import Act
from flightmode.model.status import Status
from flightmode.notify.addresses import HEARTBEAT_SECRET
from flightmode.notify.tokens import tokens_of
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.best_answer import alerts_of, best_status
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.first_aid import acts_since
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.node_addresses import Glance
from flightmode.operations.local.progress import Report, ignore
from flightmode.operations.people import addresses_of, broken_buttons
from flightmode.operations.status import status_of
from flightmode.parts.drills.operations.requests import refuse_during
from flightmode.parts.drills.rules.preflight import DrillFacts
from flightmode.parts.drills.store.facts import DRILL_PATHS, drills_in
from flightmode.parts.entry.operations.nodes import changes_of
from flightmode.parts.entry.operations.trial import entry_facts
from flightmode.parts.entry.rules.overview import Change
from flightmode.pki.passwords import API_TOKEN
from flightmode.pki.validity import ends_wall_s
from flightmode.preflight.flight import Check, checks
from flightmode.preflight.flight_api import advise_on_api
from flightmode.preflight.flight_facts import ASKED, Answers, Expected, facts_from
from flightmode.preflight.flight_users import advise_on_users
from flightmode.store import codec
from flightmode.store.limit_reports import reports_in

_SILENT: Final = re.compile(r"for ([0-9.]+) s")
_SWITCH_S: Final = 0.3
"""The time for the detach, one swap in etcd and the promotion.  See docs/guarantees.md."""


async def preflight(
    here: ClusterDir, until_wall_s: float, report: Report = ignore
) -> tuple[Check, ...]:
    """Run the GO/NO-GO checks.  Raises NodeUnreachable if no node answers."""
    async with by_operator(here, here.tls(None, None)) as cluster:
        # It may take minutes, so it comes first: the other answers must be fresh.
        writers = list_database_nodes(here.config)
        entry = await entry_facts(cluster, writers, report) if here.config.entry.domains else None
        statuses, _ = await cluster.all("/status")
        status = codec.from_data(Status, best_status(statuses))
        alerts, backups, readings, history, limits = await asyncio.gather(
            *(_answer(cluster, path) for path in ASKED)
        )
        drills = await _drills(cluster)
    config = here.config
    answers = Answers(status, alerts, backups, readings, history, reports_in(limits), entry, drills)
    people = {key: each.name or key for key, each in config.people.items()}
    tokens = await tokens_of(config, {key: _addresses(here, key) for key in people})
    deputies = [key for key, each in config.people.items() if each.deputy]
    expected = Expected(
        people,
        tuple(config.dependencies),
        tokens,
        _of_apps(here),
        deputies,
        websites=tuple(config.websites),
        has_heartbeat=_has_secret(here, HEARTBEAT_SECRET),
        broken_buttons=tuple((await broken_buttons(here, people)).values()),
    )
    facts = facts_from(answers, expected, time.time(), until_wall_s)
    found = (*checks(facts), *advise_on_users(facts, describe_sharing(config)))
    has_token = config.api.asks_for_token or (config.api.token and _has_secret(here, API_TOKEN))
    return (*found, *advise_on_api(has_token=has_token, is_public=config.api.public_status))


def _has_secret(here: ClusterDir, name: str) -> bool:
    """Whether this machine has that secret.  Not if its secrets can't be read."""
    return os.path.exists(here.path.absolute().parent / "secrets" / name)


def _of_apps(here: ClusterDir) -> dict[str, float]:
    """Return when each application's certificate expires.

    Only the operator's directory knows that.
    """
    apps = here.path.absolute().parent / "apps"
    paths = {name: apps / name / "tls" / "client.crt" for name in here.config.provision.apps}
    return {name: ends_wall_s(path) for name, path in paths.items() if path.exists()}


def _addresses(here: ClusterDir, person: str) -> Sequence[str]:
    """Return a person's addresses, or none if they can't be read here.

    The weekly report checks them on a node.
    """
    try:
        return addresses_of(here, person)
    except (FlightmodeError, PermissionError):
        return ()


async def _answer(cluster: Cluster, path: str) -> Any:
    """Fetch one path.  Returns None if no node can answer, which the checks turn into a NO-GO."""
    try:
        return await alerts_of(cluster) if path == "/alerts" else (await cluster.best(path)).body
    except FlightmodeError:
        return None


async def _drills(cluster: Cluster) -> DrillFacts | None:
    return drills_in(*await asyncio.gather(*(_answer(cluster, path) for path in DRILL_PATHS)))


async def fly(here: ClusterDir, until_wall_s: float) -> dict[str, Any]:
    """Start a flight: from now on, alarms go to the deputy first.  Raises DrillInTheWay."""
    async with by_operator(here, here.tls(None, None)) as cluster:
        if (found := await _drills(cluster)) is not None:
            refuse_during(found.drills, "nothing was changed")
        flight: dict[str, Any] = (await cluster.post("/fly", {"until_wall_s": until_wall_s})).body
    return flight


@dataclass(frozen=True, slots=True)
class Landing:
    """What happened while the owner was away."""

    began_wall_s: float
    landed_wall_s: float
    failovers: Sequence[dict[str, Any]]
    alerts: Sequence[dict[str, Any]]
    status: dict[str, Any]
    deeds: Sequence[dict[str, Any]] = ()
    """What people did meanwhile."""
    stretches: Sequence[dict[str, Any]] = ()
    """What customers got, as the stewards recorded it.  Older versions record nothing."""
    is_watched: bool = True
    """Whether the stewards look at all.  Without people to alert, they don't."""
    first_aid: Sequence[Act] | None = ()
    """The remedies that were applied; None: no node could say."""
    dns_changes: Sequence[Change] | None = ()
    """With the moves of a floating address; None: no node could say."""

    @property
    def stopped_s(self) -> float:
        """How long customers could not write.  A failover within an outage counts once."""
        found = self._seconds()
        return found[Got.STOPPED] + found[Got.PROBABLY_STOPPED]

    @property
    def hurt_s(self) -> float:
        """How long some customers got errors or had to wait."""
        return self._seconds()[Got.HURT]

    @property
    def unmeasured_s(self) -> float:
        """How long a primary served, while a proxy or a website was not measured."""
        return self._seconds()[Got.UNMEASURED]

    @property
    def unknown_s(self) -> float:
        """How long nothing looked, or could tell anything."""
        known_s = sum(time_s for got, time_s in self._seconds().items() if got is not Got.UNKNOWN)
        return max(round(self.landed_wall_s - self.began_wall_s - known_s, 3), 0.0)

    def _seconds(self) -> Mapping[Got, float]:
        seen = [codec.from_data(Stretch, each) for each in self.stretches]
        if seen and 0 < self.landed_wall_s - seen[-1].ended_wall_s <= HOLDS_S:
            seen[-1] = replace(seen[-1], ended_wall_s=self.landed_wall_s)
        # A failover is usually over between two looks.
        failovers = [
            Stretch(each["wall_s"] - silence_s(each["reason"]), each["wall_s"], Got.STOPPED)
            for each in self.failovers
        ]
        # Before the first stretch, an older version kept the book, and only its alerts tell.
        until_s = seen[0].began_wall_s if seen else math.inf
        outages = [
            Stretch(
                each["raised_wall_s"],
                min(ended_s(each) or self.landed_wall_s, until_s),
                Got.STOPPED,
            )
            for each in self.alerts
            if each["code"] in STOPS_CUSTOMERS or each.get("customers") == STOPPED
        ]
        # The steward's clock may be ahead of the one that recorded the landing.
        return seconds(combined((*seen, *failovers, *outages)), self.began_wall_s, math.inf)


async def land(here: ClusterDir) -> Landing:
    """End the flight, and return its report.  Raises RequestUnknown if nobody was flying.

    The flight is ended last, so that a command that fails earlier can be repeated.
    """
    async with by_operator(here, here.tls(None, None)) as cluster:
        history: list[dict[str, Any]] = (await cluster.best("/history?count=200")).body
        alerts = await alerts_of(cluster)
        deeds: list[dict[str, Any]] = (await cluster.best("/deeds")).body
        status = await status_of(Glance(here.path), cluster)
        flight: dict[str, Any] = (await cluster.post("/land", {})).body
        since_s = flight["began_wall_s"]
        first_aid = await acts_since(cluster, since_s)
        changes = await _changes_since(cluster, since_s) if here.config.entry.domains else ()
    return Landing(
        since_s,
        flight["landed_wall_s"],
        [each for each in history if each["wall_s"] >= since_s],
        [each for each in alerts["alerts"] if (ended_s(each) or since_s) >= since_s],
        status,
        [each for each in deeds if each["wall_s"] >= since_s],
        [each for each in alerts.get("stretches", ()) if each["ended_wall_s"] >= since_s - HOLDS_S],
        is_watched=bool(alerts["people"]),
        first_aid=first_aid,
        dns_changes=changes,
    )


async def _changes_since(cluster: Cluster, wall_s: float) -> Sequence[Change] | None:
    try:
        return [each for each in await changes_of(cluster) if each.wall_s >= wall_s]
    except FlightmodeError:
        return None


def silence_s(reason: str) -> float:
    """Estimate how long a failover stopped writes, from the silence that its reason mentions.

    If it mentions none, the old primary handed over or exited, which takes under a second.
    """
    said = _SILENT.search(reason)
    return _SWITCH_S + (float(said[1]) if said else 0.0)


def ended_s(alert: dict[str, Any]) -> float | None:
    """Return when the alert's problem was last seen, or None if it still exists.

    An alert is cleared a while after that.  An older node reports only the time of clearing.
    """
    cleared_s: float | None = alert["cleared_wall_s"]
    if alert.get("present", cleared_s is None):
        return None
    seen_s: float | None = alert.get("seen_wall_s", cleared_s)
    return seen_s
