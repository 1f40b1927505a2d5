"""The backups of a cluster: how they stand, one more now, and whether they can be restored."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from flightmode.errors import ArchiveError, NoBackups, NodeUnreachable, RequestUnfinished
from flightmode.operations.backup_waiting import Watch, of_backup, of_rehearsal, of_silence
from flightmode.operations.client import Cluster
from flightmode.operations.progress import Report

if TYPE_CHECKING:
    from flightmode.operations.place import Place

_POLL_S = 1.0


@dataclass(frozen=True, slots=True)
class Pace:
    """How time passes for a command that waits."""

    now_s: Callable[[], float]
    pause: Callable[[float], Awaitable[None]]


_REAL = Pace(time.monotonic, asyncio.sleep)


def check_configured(here: "Place") -> None:
    """Raises NoBackups."""
    if here.config.backup.kind is None:
        text = f"{here.path} does not say where backups are kept: set kind in [backup]"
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
                raise ArchiveError(f"the backup has failed: {found['problem']}")
            if full and found["wish"] != mine and found["backups"][-1]["kind"] != "full":
                text = "a newer request has replaced this one, and its backup is not a full one"
                raise RequestUnfinished(text, hint="flightmode backup now --full")
            return found
        if found["running"] is not None and not told:
            report("the backup is being made")
            told = True
        watch.look(of_backup(found), pace.now_s())
    state = "it goes on" if told else "the request stays open"
    text = f"the backup has not ended within {wait_s:.0f} s; {state}"
    raise RequestUnfinished(text, hint="flightmode backup list")


async def rehearse(
    cluster: Cluster, *, wait_s: float, report: Report, pace: Pace = _REAL
) -> dict[str, Any]:
    """Have a standby restore the newest moment and look through it; wait until it has.

    Raises ArchiveError: the backups could not be restored; RequestUnfinished.
    """
    asked: set[str] = {(await cluster.post("/backups/rehearsal", {})).body["id"]}
    report("a standby is asked to restore the newest moment, and to look through all of it")
    async for found, watch in _until(cluster, wait_s, report, pace):
        asked |= _newest(found, "rehearsal_duty")
        if found["rehearsal_wish"] in asked:
            if found["rehearsal_problem"] is not None:
                text = f"the backups could not be restored: {found['rehearsal_problem']}"
                raise ArchiveError(text)
            return found
        watch.look(of_rehearsal(found), pace.now_s())
    text = f"no standby has restored the backups within {wait_s:.0f} s; one will when it can"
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
