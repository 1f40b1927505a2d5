"""`flightmode preflight`, `fly` and `land`: before, during and after the owner's absence."""

import asyncio
import math
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any, Final

from flightmode.alerts.channels.build_channels import list_expiring_tokens
from flightmode.alerts.rules.availability import (
    HOLDS_S,
    ServiceLevel,
    ServiceLevelPeriod,
    merge_periods,
    seconds_by_service_level,
)
from flightmode.alerts.rules.expectations import read_expectations
from flightmode.alerts.rules.signals import STOPS_CUSTOMERS
from flightmode.alerts.secret_names import HEARTBEAT_SECRET
from flightmode.errors import FlightmodeError
from flightmode.health.flight_advice import advise_on_api_exposure, advise_on_secret_access
from flightmode.health.preflight import FlightCheck, run_flight_checks, show_findings
from flightmode.health.preflight_facts import ASKED, FlightApiAnswers, build_flight_facts
from flightmode.hooks import load_hooks
from flightmode.model.cluster.cluster_state import read_term_cause
from flightmode.model.cluster.old_sentences import parse_service_level
from flightmode.model.cluster.term_cause import TermCause
from flightmode.model.monitoring.first_aid import AppliedRemedy
from flightmode.model.monitoring.status import FullStatus
from flightmode.model.web.entry_overview import AddressChange
from flightmode.operations.alert_recipients import addresses_of, find_broken_bot_buttons
from flightmode.operations.checks.left_secrets import judge_left_secrets
from flightmode.operations.checks.not_green_reasons import list_process_findings
from flightmode.operations.clients.api import ClusterClient, decode_status, fetch_statuses
from flightmode.operations.clients.choose_best_status import choose_best_status, fetch_alerts, fetch_or_none
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.first_aid import fetch_actions_since
from flightmode.operations.hooks import ReportHooks
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.local.progress_events import Report, ignore_progress
from flightmode.operations.status import fetch_full_status, fetch_process_status
from flightmode.pki.certificate_checks import expiry_wall_s
from flightmode.store import codec
from flightmode.store.decode_api_reports import decode_limit_reports, decode_readings

_SWITCH_S: Final = 0.3
"""The time for the detach, one swap in etcd and the promotion.  See docs/guarantees.md."""


async def run_preflight_checks(
    cluster_dir: ClusterDir, until_wall_s: float, report: Report = ignore_progress
) -> tuple[FlightCheck, ...]:
    """Run the GO/NO-GO checks.  Raises NodeUnreachable if no node answers."""
    config, hooks = cluster_dir.config, load_hooks(ReportHooks, cluster_dir.config)
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        # A test may take minutes, so it comes first: the other answers must be fresh.
        shares = [await part.test_readiness(cluster, config, report) for part in hooks]
        local = [await asyncio.to_thread(part.check_from_here, config, cluster_dir.home) for part in hooks]
        told = await fetch_statuses(cluster)
        best, nodes = choose_best_status(told), [each.node for each in told]
        status = decode_status(
            FullStatus, await fetch_process_status(QuickConfig(cluster_dir.path), cluster, best, nodes)
        )
        alerts, backups, readings, history, limits = await asyncio.gather(
            *(fetch_or_none(cluster, path) for path in ASKED)
        )
        shares += [await part.fetch_readiness(cluster, config) for part in hooks]
    parts = [each for each in shares if each is not None]
    answers = FlightApiAnswers(
        status, alerts, backups, decode_readings(readings), history, decode_limit_reports(limits), parts
    )
    people = {key: each.name or key for key, each in config.people.items()}
    tokens = await list_expiring_tokens(config, {key: _read_person_addresses(cluster_dir, key) for key in people})
    expected = replace(
        read_expectations(config, has_heartbeat=_has_secret(cluster_dir, HEARTBEAT_SECRET)),
        tokens=tokens,
        app_certificates=_app_certificate_expiries(cluster_dir),
        broken_buttons=tuple((await find_broken_bot_buttons(cluster_dir, people)).values()),
    )
    facts = build_flight_facts(answers, expected, time.time(), until_wall_s)
    facts = replace(facts, lacks=[*facts.lacks, *list_process_findings(status)])
    api = advise_on_api_exposure(has_token=config.api.token, is_public=config.api.public_status)
    users, secrets = advise_on_secret_access(facts), judge_left_secrets(cluster_dir.path)
    return (*run_flight_checks(facts), *chain(*local), *show_findings(users=users, secrets=secrets, api=api))


def _has_secret(cluster_dir: ClusterDir, name: str) -> bool:
    """Whether this machine has that secret.  Not if its secrets can't be read."""
    return os.path.exists(cluster_dir.home / "secrets" / name)


def _app_certificate_expiries(cluster_dir: ClusterDir) -> dict[str, float]:
    """Return when each application's certificate expires.

    Only the operator's directory knows that.
    """
    apps = cluster_dir.home / "apps"
    paths = {name: apps / name / "tls" / "client.crt" for name in cluster_dir.config.provision.apps}
    return {name: expiry_wall_s(path) for name, path in paths.items() if path.exists()}


def _read_person_addresses(cluster_dir: ClusterDir, person: str) -> Sequence[str]:
    """Return a person's addresses, or none if they can't be read here.

    The weekly report checks them on a node.
    """
    try:
        return addresses_of(cluster_dir, person)
    except FlightmodeError, PermissionError:
        return ()


async def start_flight(cluster_dir: ClusterDir, until_wall_s: float) -> dict[str, Any]:
    """Start a flight: from now on, alarms go to the deputy first.  Raises DrillInTheWay."""
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        for part in load_hooks(ReportHooks, cluster_dir.config):
            await part.refuse_flight(cluster)
        flight: dict[str, Any] = (await cluster.post("/fly", {"until_wall_s": until_wall_s})).body
    return flight


@dataclass(frozen=True, slots=True)
class FlightSummary:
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
    first_aid: Sequence[AppliedRemedy] | None = ()
    """The remedies that were applied; None: no node could say."""
    dns_changes: Sequence[AddressChange] | None = ()
    """With the moves of a floating address; None: no node could say."""

    @property
    def write_outage_s(self) -> float:
        """How long customers could not write.  A failover within an outage counts once."""
        found = self._seconds_by_service_state()
        return found[ServiceLevel.STOPPED] + found[ServiceLevel.PROBABLY_STOPPED]

    @property
    def degraded_s(self) -> float:
        """How long some customers got errors or had to wait."""
        return self._seconds_by_service_state()[ServiceLevel.HURT]

    @property
    def unmeasured_s(self) -> float:
        """How long a primary served, while a proxy or a website was not measured."""
        return self._seconds_by_service_state()[ServiceLevel.UNMEASURED]

    @property
    def unknown_s(self) -> float:
        """How long nothing looked, or could tell anything."""
        known_s = sum(
            time_s for got, time_s in self._seconds_by_service_state().items() if got is not ServiceLevel.UNKNOWN
        )
        return max(round(self.landed_wall_s - self.began_wall_s - known_s, 3), 0.0)

    def _seconds_by_service_state(self) -> Mapping[ServiceLevel, float]:
        seen = [codec.from_data(ServiceLevelPeriod, each) for each in self.stretches]
        if seen and 0 < self.landed_wall_s - seen[-1].ended_wall_s <= HOLDS_S:
            seen[-1] = replace(seen[-1], ended_wall_s=self.landed_wall_s)
        # A failover is usually over between two looks.
        failovers = [
            ServiceLevelPeriod(
                each["wall_s"] - estimate_failover_outage_s(read_term_cause(each)), each["wall_s"], ServiceLevel.STOPPED
            )
            for each in self.failovers
        ]
        # Before the first stretch, an older version kept the book, and only its alerts tell.
        until_s = seen[0].began_wall_s if seen else math.inf
        outages = [
            ServiceLevelPeriod(
                each["raised_wall_s"], min(alert_ended_s(each) or self.landed_wall_s, until_s), ServiceLevel.STOPPED
            )
            for each in self.alerts
            if each["code"] in STOPS_CUSTOMERS or parse_service_level(each["customers"]) == ServiceLevel.STOPPED
        ]
        # The steward's clock may be ahead of the one that recorded the landing.
        return seconds_by_service_level(merge_periods((*seen, *failovers, *outages)), self.began_wall_s, math.inf)


async def end_flight(cluster_dir: ClusterDir) -> FlightSummary:
    """End the flight, and return its report.  Raises RequestUnknown if nobody was flying.

    The flight is ended last, so that a command that fails earlier can be repeated.
    """
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        history: list[dict[str, Any]] = (await cluster.get_best("/history?count=200")).body
        alerts = await fetch_alerts(cluster)
        entries: list[dict[str, Any]] = (await cluster.get_best("/deeds")).body
        status = await fetch_full_status(QuickConfig(cluster_dir.path), cluster)
        flight: dict[str, Any] = (await cluster.post("/land", {})).body
        since_s = flight["began_wall_s"]
        first_aid = await fetch_actions_since(cluster, since_s)
        changes = await _fetch_changes_since(cluster_dir, cluster, since_s)
    return FlightSummary(
        since_s,
        flight["landed_wall_s"],
        [each for each in history if each["wall_s"] >= since_s],
        [each for each in alerts["alerts"] if (alert_ended_s(each) or since_s) >= since_s],
        status,
        [each for each in entries if each["wall_s"] >= since_s],
        [each for each in alerts.get("stretches", ()) if each["ended_wall_s"] >= since_s - HOLDS_S],
        is_watched=bool(alerts["people"]),
        first_aid=first_aid,
        dns_changes=changes,
    )


async def _fetch_changes_since(
    cluster_dir: ClusterDir, cluster: ClusterClient, wall_s: float
) -> Sequence[AddressChange] | None:
    sources = [part.fetch_changes for part in load_hooks(ReportHooks, cluster_dir.config) if part.fetch_changes]
    try:
        return [each for fetch in sources for each in await fetch(cluster) if each.wall_s >= wall_s]
    except FlightmodeError:
        return None


def estimate_failover_outage_s(cause: TermCause) -> float:
    """Estimate how long a failover stopped writes, from the old primary's silence.

    If there was none, the old primary handed over or exited, which takes under a second.
    """
    return _SWITCH_S + (cause.silent_s or 0.0)


def alert_ended_s(alert: dict[str, Any]) -> float | None:
    """Return when the alert's problem was last seen, or None if it still exists.

    An alert is cleared a while after that.
    """
    seen_s: float | None = None if alert["present"] else alert["seen_wall_s"]
    return seen_s
