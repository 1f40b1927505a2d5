"""Finds the processes that run another release than the cluster's, for `flightmode status`."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any

from flightmode.errors import FlightmodeError
from flightmode.model.hosts.host_process_releases import AGENT, PROXY, node_process_names
from flightmode.model.monitoring.status import FullStatus, StatusNode
from flightmode.operations.clients.api import ClusterClient, NodeResponse

CURRENT, BEHIND, REPLACED, UNKNOWN = "current", "behind", "replaced", "unknown"
"""The states of a process.  Replaced: a proxy that exits after its last client."""


async def fetch_process_releases(
    cluster: ClusterClient, asked: Sequence[str], nodes: Sequence[StatusNode]
) -> dict[str, Any]:
    """Ask these nodes for their processes.  `nodes`: as in the answer of /status."""

    async def ask(node: str) -> NodeResponse:
        try:
            return await cluster.get(node, "/processes")
        except FlightmodeError:
            return NodeResponse(node, HTTPStatus.SERVICE_UNAVAILABLE, None)

    return compare_releases(await asyncio.gather(*map(ask, asked)), nodes)


def compare_releases(answers: Sequence[NodeResponse], nodes: Sequence[StatusNode]) -> dict[str, Any]:
    """The keys `release` and `processes` of the status; none if no node has a release.

    The cluster's release is the one that was installed last, so that going back is a change too.
    It is None if no node could be asked.
    """
    good = [each.body for each in answers if each.status == HTTPStatus.OK]
    installed = [each for each in good if each["installed"] is not None]
    if not installed:
        # A node that answers without a release runs from a checkout, and so do the others.
        failed = () if good else answers
        unknown = [(each.node, AGENT, None, UNKNOWN) for each in failed]
        return _to_status_keys(None, unknown) if unknown else {}
    release = max(installed, key=lambda each: each["installed_wall_s"])["installed"]
    witnesses = {node.name for node in nodes if node.kind == "witness"}
    rows = [row for each in answers for row in _node_process_rows(each, release, database=each.node not in witnesses)]
    rows += _proxy_process_rows(good, release, all_answered=len(good) == len(nodes))
    return _to_status_keys(release, rows)


Row = tuple[str, str, str | None, str]


def _to_status_keys(release: str | None, rows: Sequence[Row]) -> dict[str, Any]:
    keys = ("machine", "name", "release", "state")
    return {"release": release, "processes": [dict(zip(keys, row, strict=True)) for row in rows]}


def _node_process_rows(answer: NodeResponse, release: str, *, database: bool) -> Iterator[Row]:
    if answer.status != HTTPStatus.OK:
        yield answer.node, AGENT, None, UNKNOWN
        return
    for name in node_process_names(database=database):
        runs = [each["release"] for each in answer.body["processes"] if each["name"] == name]
        yield from ((answer.node, name, one, CURRENT if one == release else BEHIND) for one in runs)
        if not runs:
            yield answer.node, name, None, UNKNOWN


def _proxy_process_rows(bodies: Sequence[Mapping[str, Any]], release: str, *, all_answered: bool) -> Iterator[Row]:
    """A proxy asks only one node, so its silence means something only if all nodes answered."""
    for app in dict.fromkeys(name for body in bodies for name in body["proxies"]):
        runs = sorted({one for body in bodies for one in body["proxies"].get(app, ())})
        other = REPLACED if release in runs else BEHIND
        yield from ((app, PROXY, one or None, CURRENT if one == release else other) for one in runs)
        if not runs and all_answered:
            yield app, PROXY, None, UNKNOWN


def describe_outdated(status: FullStatus) -> list[tuple[str, str, str]]:
    """For each process that is not current: its state, a sentence, and the command to type."""
    found = []
    for each in status.processes:
        state, who = each.state, f"the {each.name} of {each.machine}"
        runs = each.release or "an older release"
        if state == BEHIND:
            found.append((state, f"{who} runs {runs}, not {status.release}", _UPGRADE))
        elif state == REPLACED:
            text = f"{each.machine} has a second proxy, of {runs}: it exits after its last client"
            found.append((state, text, ""))
        elif state == UNKNOWN and each.name == PROXY:
            why = "it asks no node for the primary, so it is stopped or cut off"
            found.append((state, f"the release of {who} is unknown: {why}", _UPGRADE))
        elif state == UNKNOWN and each.name == AGENT:
            text = f"the release of {who} is unknown: the node did not report it"
            found.append((state, text, f"{_UPGRADE} --plan"))
        elif state == UNKNOWN:
            text = f"the release of {who} is unknown: the process was not seen"
            found.append((state, text, "flightmode provision"))
    return found


_UPGRADE = "flightmode upgrade"
