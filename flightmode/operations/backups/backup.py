"""Show the backups of a cluster, make a backup now, or rehearse a restore."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from flightmode.errors import ArchiveError, NoBackups, NodeUnreachable, RequestUnfinished
from flightmode.operations.backups.delays import Watch, of_backup, of_rehearsal, of_silence
from flightmode.operations.clients.api import Cluster
from flightmode.operations.local.progress import Report

if TYPE_CHECKING:
    from flightmode.operations.local.cluster_dir import ClusterDir

_POLL_S = 1.0


@dataclass(frozen=True, slots=True)
class Pace:
    """How time passes for a command that waits."""

    now_s: Callable[[], float]
    pause: Callable[[float], Awaitable[None]]


_REAL = Pace(time.monotonic, asyncio.sleep)


def check_configured(here: "ClusterDir") -> None:
    """Raises NoBackups."""
    if here.config.backup.kind is None:
        text = f"{here.path} does not say where to store backups: set kind in [backup]"
        raise NoBackups(text, hint=f"sensible-editor {here.path}")


async def backups_of(cluster: Cluster) -> dict[str, Any]:
    """What GET /backups answers.  Raises NodeUnreachable and its like."""
    answer: dict[str, Any] = (await cluster.best("/backups")).body
    return answer


async def back_up(
    cluster: Cluster, *, full: bool, wait_s: float, report: Report, pace: Pace = _REAL
) -> dict[str, Any]:
    """Ask the leader's steward for a backup, and wait until it has ended.

    Raises ArchiveError: it has failed; RequestUnfinished: it has not ended, or can't begin.
    """
    mine: str = (await cluster.post("/backups", {"full": full})).body["id"]
    asked, told = {mine}, False
    async for found, watch in _until(cluster, wait_s, report, pace):
        asked |= _newest(found, "backup_duty")
        if found["wish"] in asked:
            if found["problem"] is not None:
                raise ArchiveError(f"the backup failed: {found['problem']}")
            if full and found["wish"] != mine and found["backups"][-1]["kind"] != "full":
                text = "a newer request replaced this one, and did not make a full backup"
                raise RequestUnfinished(text, hint="flightmode backup now --full")
            return found
        if found["running"] is not None and not told:
            report("the backup is running")
            told = True
        watch.look(of_backup(found), pace.now_s())
    state = "it is still running" if told else "the request stays open"
    text = f"the backup did not finish within {wait_s:.0f} s; {state}"
    raise RequestUnfinished(text, hint="flightmode backup list")


async def rehearse(
    cluster: Cluster, *, wait_s: float, report: Report, pace: Pace = _REAL
) -> dict[str, Any]:
    """Have a standby restore the newest moment and look through it; wait until it has.

    Raises ArchiveError: the backups could not be restored; RequestUnfinished.
    """
    asked: set[str] = {(await cluster.post("/backups/rehearsal", {})).body["id"]}
    report(
        "asked a standby to restore the backups to the latest point in time and read all the data"
    )
    async for found, watch in _until(cluster, wait_s, report, pace):
        asked |= _newest(found, "rehearsal_duty")
        if found["rehearsal_wish"] in asked:
            if found["rehearsal_problem"] is not None:
                text = f"the backups could not be restored: {found['rehearsal_problem']}"
                raise ArchiveError(text)
            return found
        watch.look(of_rehearsal(found), pace.now_s())
    text = f"no standby has restored the backups within {wait_s:.0f} s; the request stays open"
    raise RequestUnfinished(text, hint="flightmode status")


def _newest(found: dict[str, Any], duty: str) -> set[str]:
    """Somebody's later request replaces ours, and its end is then the end of ours."""
    return {found.get(duty, {}).get("asked")} - {None}


async def _until(
    cluster: Cluster, wait_s: float, report: Report, pace: Pace
) -> AsyncIterator[tuple[dict[str, Any], Watch]]:
    """How the backups stand, again and again; a node that leads no longer is waited for."""
    until_s, watch = pace.now_s() + wait_s, Watch(report)
    while pace.now_s() < until_s:
        try:
            found = await backups_of(cluster)
        except NodeUnreachable as failure:
            watch.look(of_silence(failure), pace.now_s())
        else:
            yield found, watch
        await pace.pause(_POLL_S)
