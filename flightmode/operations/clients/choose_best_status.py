"""Chooses, among the nodes' answers, the one that knows most about the customers and the alerts."""

from collections.abc import Sequence
from typing import Any, Final

from flightmode.errors import FlightmodeError, WrongAnswer
from flightmode.model.hosts.api_and_ssh_address import STALE_S
from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.operations.clients.api import ClusterClient, NodeResponse, StatusAnswer, freshness_rank

_WITHOUT_ETCD: Final = 1e11
"""More than any Unix time."""


def choose_best_status(answers: Sequence[StatusAnswer]) -> StatusAnswer:
    """Return the freshest /status, unless it has no verdict and an equally current one sees harm.

    The leader is upgraded last, and after a restart it has not heard the proxies yet.
    """
    best, *others = sorted(answers, key=freshness_rank)
    if CustomerVerdict.parse(best.status.customers) is not CustomerVerdict.UNKNOWN:
        return best
    known = _etcd_reach_and_term(best.status)
    current = (each for each in others if each.status.age_s < STALE_S and _etcd_reach_and_term(each.status) == known)
    return next((each for each in current if CustomerVerdict.parse(each.status.customers).hurts_customers), best)


def _etcd_reach_and_term(status: Status) -> tuple[bool, int | None]:
    return status.store_reachable, None if status.state is None else status.state.term


async def fetch_alerts(cluster: ClusterClient) -> dict[str, Any]:
    """Return /alerts from a node that reaches etcd, or else the copy with the latest look.

    A node without etcd answers from its own copy of the book, which may be hours old.  Raises like
    `ClusterClient.get_best`.
    """
    found: dict[str, Any] = (await cluster.get_best("/alerts", _alerts_staleness)).body
    return found


def _alerts_staleness(answer: NodeResponse) -> float:
    ends = (float(each["ended_wall_s"]) for each in answer.body.get("stretches", ()))
    away = 0.0 if answer.body.get("flight_known", True) else _WITHOUT_ETCD
    return away - max(ends, default=0.0)


async def fetch_or_none(cluster: ClusterClient, path: str) -> Any:
    """Fetch one path.  Returns None if no node can answer, which the checks turn into a NO-GO."""
    try:
        return await fetch_alerts(cluster) if path == "/alerts" else (await cluster.get_best(path)).body
    except FlightmodeError:
        return None


async def fetch_from_node(cluster: ClusterClient, node: str, path: str) -> Any:
    """Return the body of that node's answer.  Raises FlightmodeError."""
    answer = await cluster.get(node, path)
    if answer.status != 200 or answer.body is None:
        raise WrongAnswer(f"HTTP {answer.status}")
    return answer.body
