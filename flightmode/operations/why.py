"""`flightmode why` and `replay`: lists the nodes' decisions, and replays a journal."""

import os
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from flightmode.agent.replay import Replayed, records, replay
from flightmode.api.state.agent import Told, told
from flightmode.api.state.snapshot import TALES
from flightmode.decide.describe import PUBLISHED, in_words
from flightmode.errors import FileMissing, FlightmodeError
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.entry.operations.nodes import changes_of
from flightmode.parts.entry.rules.overview import Change
from flightmode.process.guarded_path import OwnerPath


async def last_decisions(
    here: ClusterDir, tls: Path | None, node: str | None, count: int, *, every: bool
) -> tuple[list[dict[str, Any]], list[FlightmodeError]]:
    """Return the last decisions, oldest first, and the errors of nodes that didn't answer.

    `every` includes routine decisions.  On a node, and without `node`, they come from the local
    journal.  Otherwise they come from the nodes' APIs.
    """
    local = here.here() if node is None else None
    journal = None if local is None else here.locations(local).state_dir / "journal.jsonl"
    silent: list[FlightmodeError] = []
    if journal is not None and os.access(journal, os.R_OK):
        tales = recorded(OwnerPath(journal), str(local))
    else:
        only = None if node is None else here.known(node)
        most = count if every else TALES
        found, silent = await told_by_nodes(here, here.tls(tls, node), only, most)
        tales = iter(found)
    shown = list(deque(tales, maxlen=count)) if every else that_matter(tales, count)
    if not here.config.entry.domains:
        return shown, silent
    try:
        async with by_operator(here, here.tls(tls, node)) as cluster:
            changes = [each for each in await changes_of(cluster) if node in (None, each.node)]
    except FlightmodeError as failure:
        failure.message = f"the changes of DNS: {failure.message}"
        return shown, [*silent, failure]
    # They are counted apart, so that the decisions of a failover don't push them out.
    both = [*shown, *map(_as_decision, changes[-count:])]
    return sorted(both, key=lambda each: float(each["wall_s"])), silent


def _as_decision(change: Change) -> dict[str, Any]:
    tale = Told(change.wall_s, "dns", change.why, problem=None, did=(change.what,))
    return {"node": change.node, **asdict(tale)}


async def told_by_nodes(
    here: ClusterDir, tls: tuple[Path, str], only: str | None, count: int
) -> tuple[list[dict[str, Any]], list[FlightmodeError]]:
    """Fetch decisions from all nodes or `only` one, oldest first, with the errors of the others."""
    async with by_operator(here, tls, only) as cluster:
        answers, missing = await cluster.all(f"/why?count={count}")
    tales = [{"node": each.node, **tale} for each in answers for tale in each.body]
    ordered = sorted(tales, key=lambda tale: float(tale["wall_s"]))
    return ordered[-count:], list(missing.values())


def recorded(journal: Path, node: str) -> Iterator[dict[str, Any]]:
    """Yield the decisions of a journal, oldest first.  Raises RecordUnreadable."""
    for _, each in records(journal):
        yield {"node": node, **asdict(told(each.view.wall_s, each.decision, each.errors))}


def that_matter(tales: Iterable[dict[str, Any]], count: int) -> list[dict[str, Any]]:
    """Return the last decisions that did something, or that changed a node's rule.

    If there are none, returns the very last, which shows the current state.  Nearly every decision
    also publishes the node's state to etcd.  That action is left out unless it failed.
    """
    kept: deque[dict[str, Any]] = deque(maxlen=count)
    rules: dict[str, str] = {}
    tale: dict[str, Any] | None = None
    for tale in tales:
        before = rules.get(tale["node"])
        rules[tale["node"]] = tale["rule"]
        # An agent of an earlier release does not say what is routine.
        if not tale.get("routine", False) or before not in (None, tale["rule"]):
            kept.append(tale)
    shown = list(kept) or ([] if tale is None else [tale])
    return [each | {"did": [one for one in each["did"] if one != PUBLISHED]} for each in shown]


def decided_otherwise(journal: Path) -> tuple[int, list[dict[str, Any]]]:
    """Return the number of decisions in the journal, and those that this version makes differently.

    Raises FileMissing, RecordUnreadable.
    """
    if not journal.is_file():
        raise FileMissing(f"{journal} is not a file")
    total, changed = 0, []
    for each in replay(journal):
        total += 1
        if not each.same:
            changed.append(_difference(each))
    return total, changed


def _difference(each: Replayed) -> dict[str, Any]:
    then, now = each.record.decision, each.now
    return {
        "line": each.line,
        "wall_s": each.record.view.wall_s,
        "then": then.rule,
        "now": now.rule,
        "did_then": [in_words(action) for action in then.actions],
        "did_now": [in_words(action) for action in now.actions],
    }
