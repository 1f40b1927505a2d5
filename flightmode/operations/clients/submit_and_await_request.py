"""Sends a request to the cluster, and waits until it has been carried out."""

import asyncio
import math
import ssl
import time
from collections.abc import Awaitable, Callable, Container, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flightmode.changes_made import note_change
from flightmode.errors import (
    FlightmodeError,
    InterfaceError,
    NodeUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestUnknown,
)
from flightmode.errors.base import LossPreview
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import ClusterClient, fetch_freshest_status
from flightmode.operations.local.node_addresses import NodeContacts
from flightmode.operations.local.progress_events import DecisionMade, Report, ignore_progress
from flightmode.pki.renewal_hint import add_renewal_hint
from flightmode.pki.tls_contexts import client_context, fast_client_context
from flightmode.polling import Poll

_POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class OperatorRequest:
    """A request, and how long to wait until it has been carried out."""

    path: str
    body: dict[str, object]
    wait_s: float
    """0: only make the request."""
    then: Callable[[Status], bool] | None = None
    """What /status must show before the request counts as done."""
    follows_expiry: bool = False
    """Wait `wait_s` again whenever the cluster has put off the request's expiry, because it works on it."""


def operator_client(
    place: NodeContacts, tls: tuple[Path, str], only: str | None = None, database_nodes: Container[str] | None = None
) -> ClusterClient:
    """Build the API client with the operator's certificate.  With `database_nodes`, it accepts only their own APIs.

    Raises FileMissing, CertificateInvalid.

    If no node answers because the certificate has expired, the client's calls say so.
    """
    with add_renewal_hint(place.path):
        context = fast_client_context(*tls)
    if database_nodes is not None:
        # Imported here: it takes a while to load, and most commands do without.
        from flightmode.pki.verify_node_api import require_node_api

        require_node_api(context, database_nodes)
    return ClusterClient(place.contacts, context, only, place.ssh_arguments, lambda: operator_tls_context(place, tls))


def operator_tls_context(place: NodeContacts, tls: tuple[Path, str]) -> ssl.SSLContext:
    """Build the operator's TLS context.  Raises FileMissing, FileUnsafe, CertificateInvalid."""
    with add_renewal_hint(place.path):
        return client_context(*tls)


async def submit_and_wait(
    cluster: ClusterClient, request: OperatorRequest, report: Report = ignore_progress
) -> dict[str, Any]:
    """Make the request, wait, and return how it ended; `open` is true if it was not waited for.

    Raises RequestRefused, RequestUnfinished.
    """
    accepted: dict[str, Any] = (await cluster.post(request.path, request.body)).body
    if request.wait_s <= 0:
        return {**accepted, "open": True}
    followed = DecisionReporter(report)
    expires_wall_s = accepted["expires_wall_s"] if request.follows_expiry else math.inf
    while True:
        until_s = time.monotonic() + request.wait_s
        outcome = await _poll_until_result(until_s, lambda: _fetch_outcome(cluster, accepted["id"], followed))
        if outcome is not None or followed.expiries.get(accepted["id"], 0.0) <= expires_wall_s:
            break
        expires_wall_s = followed.expiries[accepted["id"]]
    if request.follows_expiry:
        until_s = time.monotonic() + request.wait_s
    if outcome is None:
        whose = f" to {request.body['node']}" if "node" in request.body else ""
        text = f"the request{whose} was not carried out within {request.wait_s:.0f} s; it stays open "
        raise RequestUnfinished(f"{text}until it expires{followed.last_activity}")
    if not outcome["ok"]:
        why = str(outcome["why"])
        case = outcome.get("case") or ""
        shown = outcome.get("preview")
        raise RequestRefused(
            why, case=case, preview=LossPreview(shown["end"], tuple(shown["silent"])) if shown else None
        )
    note_change(f"carry out the request {request.path}", "the cluster")
    if request.then is not None:
        await _wait_until_visible(cluster, request, until_s, followed)
    return outcome


async def await_all_requests(asked: Iterable[Awaitable[object]]) -> None:
    """Await all requests, so that one node that is down doesn't stop the others.

    Raises the first failure, with the messages of the others added.
    """
    ended = await asyncio.gather(*asked, return_exceptions=True)
    failures = [each for each in ended if isinstance(each, BaseException)]
    if not failures:
        return
    if isinstance(failures[0], FlightmodeError):
        told = (failures[0].message, *(str(each) for each in failures[1:]))
        failures[0].message = "\n".join(told)
    raise failures[0]


async def _poll_until_result[T](until_s: float, look: Callable[[], Awaitable[T | None]]) -> T | None:
    """Poll `look` until it returns a result.  Returns None at `until_s`."""
    async for _ in Poll(until_s - time.monotonic(), _POLL_S, late_try=False):
        if (found := await look()) is not None:
            return found
    return None


async def _fetch_outcome(cluster: ClusterClient, request_id: str, followed: DecisionReporter) -> dict[str, Any] | None:
    """Return the request's outcome.  None if it is still open, or no node can say now."""
    try:
        followed.report_new_decision((await fetch_freshest_status(cluster)).status)
        outcome: dict[str, Any] = (await cluster.get_best(f"/requests/{request_id}")).body
    except RequestUnknown:
        text = "the request is no longer known: a newer one of the same kind has replaced it"
        raise RequestUnfinished(text) from None
    except InterfaceError as failure:
        if not isinstance(failure, NodeUnreachable) and not failure.retry:
            raise
        return None
    return None if outcome["open"] else outcome


async def _wait_until_visible(
    cluster: ClusterClient, request: OperatorRequest, until_s: float, followed: DecisionReporter
) -> None:
    """Wait until the cluster shows what was asked for.  Raises RequestUnfinished."""

    async def look() -> Status | None:
        try:
            status = (await fetch_freshest_status(cluster)).status
        except NodeUnreachable:
            return None
        followed.report_new_decision(status)
        return status if request.then is not None and request.then(status) else None

    if await _poll_until_result(until_s, look) is None:
        raise RequestUnfinished("the request was carried out, but the cluster has not settled yet")


class DecisionReporter:
    """Reports each new decision once, as the node that carries out the request publishes it."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._rules: dict[str, str] = {}
        self._why = ""
        self.expiries: dict[str, float] = {}
        """When each open request expires, by its id."""
        self._began_s = time.monotonic()

    @property
    def last_activity(self) -> str:
        """The last reported activity, as text to append to a message."""
        return f". Now: {self._why}" if self._why else ""

    def report_new_decision(self, status: Status) -> None:
        self._why = status.why or self._why
        self.expiries |= {each.id: each.expires_wall_s for each in status.requests}
        node, rule = status.node, status.rule
        # Track it per node: while the leader is silent, the other nodes answer in turns.
        if rule is None or self._rules.get(node) == rule:
            return
        self._rules[node] = rule
        passed_s = time.monotonic() - self._began_s
        self._report(DecisionMade(passed_s, node, status.why or ""))
