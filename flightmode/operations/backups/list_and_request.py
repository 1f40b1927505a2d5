"""Lists a cluster's backups, and requests a backup or a rehearsal."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from flightmode.errors import ArchiveError, NoBackups, NodeUnreachable, PagesDamaged, RequestUnfinished
from flightmode.operations.backups.why_backup_not_started import (
    ObstacleWatch,
    find_backup_obstacles,
    find_rehearsal_obstacles,
    unreachable_obstacles,
)
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.progress_events import Report
from flightmode.shell_template import sh

if TYPE_CHECKING:
    from flightmode.operations.local.cluster_dir import ClusterDir

_POLL_S = 1.0
_NONE_NEW = "the backup has ended, but no new backup can be restored. The database may have damaged pages"


@dataclass(frozen=True, slots=True)
class WaitClock:
    """The clock and the sleep function of a command that waits."""

    now_s: Callable[[], float]
    pause: Callable[[float], Awaitable[None]]


_REAL = WaitClock(time.monotonic, asyncio.sleep)


def require_backups_configured(cluster_dir: ClusterDir) -> None:
    """Raise NoBackups if flightmode.toml configures no backups."""
    if cluster_dir.config.backup.kind is None:
        text = f"{cluster_dir.path} does not say where to store backups: set kind in [backup]"
        raise NoBackups(text, hint=sh(t"sensible-editor {cluster_dir.path}"))


async def fetch_backups(cluster: ClusterClient) -> dict[str, Any]:
    """Return the answer of GET /backups.  Raises NodeUnreachable and related errors."""
    best = await cluster.get_best("/backups")
    answer: dict[str, Any] = best.body
    return answer


async def request_backup(
    cluster: ClusterClient, *, full: bool, wait_s: float, report: Report, pace: WaitClock = _REAL
) -> dict[str, Any]:
    """Ask the leader's steward for a backup, and wait until it has ended.

    Raises ArchiveError if it failed, PagesDamaged if it found damaged pages, and RequestUnfinished
    if it didn't end or can't begin.
    """
    before = await _fetch_initial_state(cluster)
    mine: str = (await cluster.post("/backups", {"full": full})).body["id"]
    asked, told = {mine}, False
    async for found, watch in _poll_backups(cluster, wait_s, report, pace):
        asked |= _superseding_request_ids(found, before, "backup_duty")
        if found["wish"] in asked:
            if found["problem"] is not None:
                raise ArchiveError(f"the backup failed: {found['problem']}")
            if found.get("damaged_backup") is not None:
                raise PagesDamaged(found["damage"])
            if _backup_labels(found) <= _backup_labels(before):
                raise ArchiveError(_NONE_NEW)
            if full and found["wish"] != mine and found["backups"][-1]["kind"] != "full":
                text = "a newer request replaced this one, and did not make a full backup"
                raise RequestUnfinished(text, hint="flightmode backup now --full")
            return found
        if found["running"] is not None and not told:
            report("the backup is running")
            told = True
        watch.report_or_give_up(find_backup_obstacles(found), pace.now_s())
    state = "it is still running" if told else "the request stays open"
    text = f"the backup did not finish within {wait_s:.0f} s; {state}"
    raise RequestUnfinished(text, hint="flightmode backup list")


async def request_rehearsal(
    cluster: ClusterClient, *, wait_s: float, report: Report, pace: WaitClock = _REAL
) -> dict[str, Any]:
    """Ask a standby to restore and verify the backups, and wait until it has.

    Raises ArchiveError if the restore failed, or RequestUnfinished.
    """
    before = await _fetch_initial_state(cluster)
    asked: set[str] = {(await cluster.post("/backups/rehearsal", {})).body["id"]}
    report("asked a standby to restore the backups to the latest point in time and read all the data")
    async for found, watch in _poll_backups(cluster, wait_s, report, pace):
        asked |= _superseding_request_ids(found, before, "rehearsal_duty")
        if found["rehearsal_wish"] in asked:
            if found["rehearsal_problem"] is not None:
                text = f"the backups could not be restored: {found['rehearsal_problem']}"
                raise ArchiveError(text)
            return found
        watch.report_or_give_up(find_rehearsal_obstacles(found), pace.now_s())
    text = f"no standby has restored the backups within {wait_s:.0f} s; the request stays open"
    raise RequestUnfinished(text, hint="flightmode status")


def _backup_labels(found: dict[str, Any]) -> set[str]:
    return {each["label"] for each in found["backups"]}


async def _fetch_initial_state(cluster: ClusterClient) -> dict[str, Any]:
    """Return the state of the backups before our request."""
    with suppress(NodeUnreachable):  # The request itself reports this.
        return await fetch_backups(cluster)
    return {"backups": []}


def _superseding_request_ids(found: dict[str, Any], before: dict[str, Any], duty: str) -> set[str]:
    """Return the ID of a request that has replaced ours.  Its outcome counts as ours.

    A node caches its answers for a moment, so it may still name the request before ours.
    """
    return {found.get(duty, {}).get("asked")} - {None, before.get(duty, {}).get("asked")}


async def _poll_backups(
    cluster: ClusterClient, wait_s: float, report: Report, pace: WaitClock
) -> AsyncIterator[tuple[dict[str, Any], ObstacleWatch]]:
    """Poll the state of the backups until `wait_s` is over.  Unreachable nodes are retried."""
    until_s, watch = pace.now_s() + wait_s, ObstacleWatch(report)
    while pace.now_s() < until_s:
        try:
            found = await fetch_backups(cluster)
        except NodeUnreachable as failure:
            watch.report_or_give_up(unreachable_obstacles(failure), pace.now_s())
        else:
            yield found, watch
        await pace.pause(_POLL_S)
