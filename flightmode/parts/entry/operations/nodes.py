"""Asks the nodes about the web entry, and waits for it.  Any one node is enough."""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from flightmode.errors import (
    FlightmodeError,
    NoEntry,
    RequestUnknown,
    RequestWrong,
    StoreError,
    StoreUnknown,
)
from flightmode.model.entry_overview import PATH, EntryOverview
from flightmode.operations.clients.api import Cluster
from flightmode.operations.local.progress import Report
from flightmode.parts.entry.rules.drain import Wait, until_ready
from flightmode.parts.entry.rules.overview import Change, changes_in, merged
from flightmode.store import codec

POLL_S: Final = 0.25
_REPEAT_S: Final = 15.0
"""A wait whose text changes, like a countdown, is reported again after this time."""


@dataclass(frozen=True, slots=True)
class Waited:
    """How a wait has ended."""

    seen: EntryOverview
    """The last overview that a node gave."""
    left: tuple[Wait, ...]
    """Empty if all is done."""
    took_s: float

    @property
    def listed(self) -> str:
        """What is left, to append to a message."""
        return "".join(f"\n  {each.text}" for each in self.left)


async def overview(cluster: Cluster) -> EntryOverview:
    """Return what the nodes know together.  Raises NoEntry, NodeUnreachable."""
    try:
        answers, _ = await cluster.all(PATH)
    except RequestUnknown:
        text = "the nodes don't have the [entry] of flightmode.toml yet"
        raise NoEntry(text, hint="flightmode provision") from None
    except RequestWrong:
        # A release without this route answers so.
        text = "the nodes run an older release, which has no web entry"
        raise NoEntry(text, hint="flightmode upgrade") from None
    return merged([codec.from_data(EntryOverview, each.body) for each in answers])


async def wish_for(cluster: Cluster, path: str, body: dict[str, object]) -> dict[str, Any]:
    """Have a node record a wish, and return its answer.

    A wish may be repeated, so the next node is asked after any failure that is not the wish's own.
    """
    answers, _ = await cluster.all(PATH)
    failures = []
    for each in answers:
        try:
            accepted: dict[str, Any] = (await cluster.post_to(each.node, path, body)).body
        except FlightmodeError as failure:
            if not (failure.retry or isinstance(failure, StoreError)):
                raise
            failures.append(failure)
        else:
            return accepted
    failures[0].message += ". The request may have been recorded. It is safe to repeat."
    raise failures[0]


async def wait_for(
    cluster: Cluster,
    seen: EntryOverview,
    rule: Callable[[EntryOverview], Sequence[Wait]],
    within_s: float,
    report: Report,
) -> Waited:
    """Look until the rule lists nothing, or the time is over.  `seen` is an earlier overview."""
    began_s = time.monotonic()
    told: dict[tuple[str, str], tuple[str, float]] = {}
    while True:
        try:
            seen = await overview(cluster)
        except FlightmodeError as failure:
            # During an upgrade, only an older node may answer for a moment.
            if not (failure.retry or isinstance(failure, NoEntry)):
                raise
            left: Sequence[Wait] = [Wait("nodes", "", failure.message)]
        else:
            left = rule(seen)
        took_s = time.monotonic() - began_s
        if not left or took_s >= within_s:
            return Waited(seen, tuple(left), took_s)
        fresh = [each for each in left if _is_news(each, told, took_s)]
        for each in fresh:
            told[each.topic, each.machine] = each.text, took_s
            report(f"waiting: {each.text}")
        await asyncio.sleep(POLL_S)


def _is_news(wait: Wait, told: dict[tuple[str, str], tuple[str, float]], took_s: float) -> bool:
    text, at_s = told.get((wait.topic, wait.machine), ("", -_REPEAT_S))
    return text != wait.text and took_s - at_s >= _REPEAT_S


async def ready(cluster: Cluster, within_s: float, report: Report) -> Waited:
    """Wait until every machine is healthy, in DNS, and has a real certificate."""
    return await wait_for(cluster, await overview(cluster), until_ready, within_s, report)


async def changes_of(cluster: Cluster) -> list[Change]:
    """Return the latest changes of DNS and of the floating address.

    Raises StoreUnknown if no node has ever read them, NoEntry, NodeUnreachable.
    """
    seen = await overview(cluster)
    if seen.records_ago_s is None:
        raise StoreUnknown("no node could read them from etcd")
    return changes_in(seen)
