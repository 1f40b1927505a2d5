"""`flightmode preflight`, `fly` and `land`: before, during and after the owner's absence."""

import asyncio
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from flightmode.alert.from_status import STOPPED, STOPS_CUSTOMERS
from flightmode.errors import FlightmodeError
from flightmode.model.status import Status
from flightmode.notify.tokens import tokens_of
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.requests import by_operator, freshness
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.people import addresses_of
from flightmode.pki.validity import ends_wall_s
from flightmode.preflight.flight import Check, checks
from flightmode.preflight.flight_facts import ASKED, Answers, Expected, facts_from
from flightmode.store import codec

_SILENT: Final = re.compile(r"for ([0-9.]+) s")
_SWITCH_S: Final = 0.3
"""The time for the detach, one swap in etcd and the promotion.  See docs/guarantees.md."""


async def preflight(here: ClusterDir, until_wall_s: float) -> tuple[Check, ...]:
    """Run the GO/NO-GO checks.  Raises NodeUnreachable if no node answers."""
    async with by_operator(here, here.tls(None, None)) as cluster:
        status = codec.from_data(Status, (await cluster.best("/status", freshness)).body)
        said = await asyncio.gather(*(_answer(cluster, path) for path in ASKED))
    config, answers = here.config, Answers(status, *said)
    people = {key: each.name or key for key, each in config.people.items()}
    tokens = await tokens_of(config, {key: _addresses(here, key) for key in people})
    deputies = [key for key, each in config.people.items() if each.deputy]
    expected = Expected(people, tuple(config.dependencies), tokens, _of_apps(here), deputies)
    return checks(facts_from(answers, expected, time.time(), until_wall_s))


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
        return (await cluster.best(path)).body
    except FlightmodeError:
        return None


async def fly(here: ClusterDir, until_wall_s: float) -> dict[str, Any]:
    """Start a flight: from now on, alarms go to the deputy first."""
    async with by_operator(here, here.tls(None, None)) as cluster:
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

    @property
    def stopped_s(self) -> float:
        """How long customers could not write, from failovers and from outages that raised an alert.

        A failover within an outage counts once.
        """
        outages = [
            (max(each["raised_wall_s"], self.began_wall_s), _ended_s(each) or self.landed_wall_s)
            for each in self.alerts
            if each["code"] in STOPS_CUSTOMERS or each.get("customers") == STOPPED
        ]
        alone = [
            each
            for each in self.failovers
            if not any(began <= each["wall_s"] <= end for began, end in outages)
        ]
        return _covered_s(outages) + sum(silence_s(each["reason"]) for each in alone)


async def land(here: ClusterDir) -> Landing:
    """End the flight, and return its report.  Raises RequestUnknown if nobody was flying.

    The flight is ended last, so that a command that fails earlier can be repeated.
    """
    async with by_operator(here, here.tls(None, None)) as cluster:
        history: list[dict[str, Any]] = (await cluster.best("/history?count=200")).body
        alerts: dict[str, Any] = (await cluster.best("/alerts")).body
        deeds: list[dict[str, Any]] = (await cluster.best("/deeds")).body
        status: dict[str, Any] = (await cluster.best("/status", freshness)).body
        flight: dict[str, Any] = (await cluster.post("/land", {})).body
        since_s = flight["began_wall_s"]
    return Landing(
        since_s,
        flight["landed_wall_s"],
        [each for each in history if each["wall_s"] >= since_s],
        [each for each in alerts["alerts"] if (_ended_s(each) or since_s) >= since_s],
        status,
        [each for each in deeds if each["wall_s"] >= since_s],
    )


def silence_s(reason: str) -> float:
    """Estimate how long a failover stopped writes, from the silence that its reason mentions.

    If it mentions none, the old primary handed over or exited, which takes under a second.
    """
    said = _SILENT.search(reason)
    return _SWITCH_S + (float(said[1]) if said else 0.0)


def _ended_s(alert: dict[str, Any]) -> float | None:
    """Return when the alert's problem was last seen, or None if it still exists.

    An alert is cleared a while after that.  An older node reports only the time of clearing.
    """
    cleared_s: float | None = alert["cleared_wall_s"]
    return None if cleared_s is None else float(alert.get("seen_wall_s", cleared_s))


def _covered_s(spans: Sequence[tuple[float, float]]) -> float:
    """Return the total time that the spans cover, counting overlaps once."""
    total, end_s = 0.0, float("-inf")
    for began_s, ended_s in sorted(spans):
        total += max(ended_s - max(began_s, end_s), 0.0)
        end_s = max(end_s, ended_s)
    return total
