"""Asks the nodes about the web entry, and waits for it.  Any one node is enough."""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from flightmode.errors import FlightmodeError, NoEntry, RequestUnknown, StoreError, StoreUnknown
from flightmode.model.web.entry_overview import HURRY_QUERY, PATH, AddressChange, EntryOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.progress_events import Report
from flightmode.parts.entry.state.rules.overview import PendingCondition, list_address_changes, merge_overviews
from flightmode.store import codec

POLL_S: Final = 0.1
_REPEAT_S: Final = 15.0
"""A wait whose text changes, like a countdown, is reported again after this time."""
_AWAITED: Final = {
    "application": "the entries to check the application on {machine}",
    "entry": "the entry on {machine}",
    "dns": "the DNS records of {machine}",
    "nodes": "the nodes",
}
"""By topic.  Just after a restart, these conditions still quote the errors that the restart has caused."""


@dataclass(frozen=True, slots=True)
class EntryWaitResult:
    """How a wait has ended."""

    seen: EntryOverview
    """The last overview that a node gave."""
    left: tuple[PendingCondition, ...]
    """Empty if all is done."""
    took_s: float

    @property
    def pending_text(self) -> str:
        """What is left, to append to a message."""
        return "".join(f"\n  {wait.text}" for wait in self.left)


async def fetch_overview(cluster: ClusterClient, *, hurries: bool = False) -> EntryOverview:
    """Return what the nodes know together.  Raises NoEntry, NodeUnreachable.

    With `hurries`, the entries follow the next drains sooner.
    """
    try:
        answers, _ = await cluster.get_from_all(f"{PATH}?{HURRY_QUERY}" if hurries else PATH)
    except RequestUnknown:
        text = "the nodes don't have the [entry] of flightmode.toml yet"
        raise NoEntry(text, hint="flightmode provision") from None
    return merge_overviews([codec.from_data(EntryOverview, answer.body) for answer in answers])


async def post_request(cluster: ClusterClient, path: str, body: dict[str, object]) -> dict[str, Any]:
    """Have a node record a wish, and return its answer.

    A wish may be repeated, so the next node is asked after any failure that is not the wish's own.
    """
    answers, _ = await cluster.get_from_all(PATH)
    failures = []
    for answer in answers:
        try:
            accepted: dict[str, Any] = (await cluster.post_to(answer.node, path, body)).body
        except FlightmodeError as failure:
            if not (failure.retry or isinstance(failure, StoreError)):
                raise
            failures.append(failure)
        else:
            return accepted
    failures[0].message += ". The request may have been recorded. It is safe to repeat."
    raise failures[0]


async def wait_for_rule(
    cluster: ClusterClient,
    overview: EntryOverview,
    rule: Callable[[EntryOverview], Sequence[PendingCondition]],
    within_s: float,
    report: Report,
) -> EntryWaitResult:
    """Poll until the rule lists nothing, or the time is over.  `overview` is the caller's latest one."""
    began_s = time.monotonic()
    reported: dict[tuple[str, str], tuple[str, float]] = {}
    while True:
        try:
            overview = await fetch_overview(cluster)
        except FlightmodeError as failure:
            # During `provision`, only a node without [entry] may answer for a moment.
            if not (failure.retry or isinstance(failure, NoEntry)):
                raise
            left: Sequence[PendingCondition] = [PendingCondition("nodes", "", failure.message)]
        else:
            left = rule(overview)
        took_s = time.monotonic() - began_s
        if not left or took_s >= within_s:
            return EntryWaitResult(overview, tuple(left), took_s)
        worded = dict.fromkeys(replace(wait, text=describe_wait(wait, took_s)) for wait in left)
        fresh = [wait for wait in worded if _should_report_wait(wait, reported, took_s)]
        for wait in fresh:
            reported[wait.topic, wait.machine] = wait.text, took_s
            report(wait.text)
        await asyncio.sleep(POLL_S)


def describe_wait(wait: PendingCondition, took_s: float) -> str:
    """Say what is awaited.  Once that takes longer than it should, say what is wrong."""
    if wait.topic in _AWAITED and took_s < _REPEAT_S:
        return f"waiting for {_AWAITED[wait.topic].format(machine=wait.machine or 'each machine')}"
    return f"waiting: {wait.text}"


def _should_report_wait(
    wait: PendingCondition, reported: dict[tuple[str, str], tuple[str, float]], took_s: float
) -> bool:
    text, at_s = reported.get((wait.topic, wait.machine), ("", -_REPEAT_S))
    return text != wait.text and took_s - at_s >= _REPEAT_S


async def fetch_address_changes(cluster: ClusterClient) -> list[AddressChange]:
    """Return the latest changes of DNS and of the floating address.

    Raises StoreUnknown if no node has ever read them, NoEntry, NodeUnreachable.
    """
    overview = await fetch_overview(cluster)
    if overview.records_ago_s is None:
        raise StoreUnknown("no node could read them from etcd")
    return list_address_changes(overview)
