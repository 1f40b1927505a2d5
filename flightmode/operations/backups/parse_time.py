"""A moment that a person names, in that person's time zone."""

import os
import re
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from flightmode.backup.times import moment_ahead
from flightmode.errors import MomentUnclear, RequestWrong
from flightmode.operations.clients.requests import by_operator

if TYPE_CHECKING:
    from flightmode.operations.local.cluster_dir import ClusterDir

_BEFORE_CHANGE: Final = re.compile(r"before the last (?:switchover|failover)")
_ASKED: Final = 200


def ahead(text: str) -> float:
    """A moment that is still to come, in unix time: "3d", "12h" or a date.  Raises MomentUnclear,
    RequestWrong."""
    return moment_ahead(text, time.time(), my_zone())


async def before_change(here: "ClusterDir", text: str) -> float | None:
    """When another node last became the primary, if that is what the text says; else None.

    Raises MomentUnclear: there was no such change; NodeUnreachable: no node can tell.
    """
    if _BEFORE_CHANGE.fullmatch(text.strip()) is None:
        return None
    async with by_operator(here, here.tls(None, None)) as cluster:
        return last_change((await cluster.best(f"/history?count={_ASKED}")).body)


def last_change(history: Sequence[Mapping[str, Any]]) -> float:
    """Of an answer of GET /history.  The first term and a restore in place are no change of
    primary.  Raises MomentUnclear."""
    changes = [each for each in history if each["previous"] not in (None, each["leader"])]
    if not changes:
        raise MomentUnclear("no other node has become the primary yet")
    return float(changes[-1]["wall_s"])


def written(wall_s: float) -> str:
    """The moment as another machine reads it, whatever its time zone is."""
    return datetime.fromtimestamp(wall_s, UTC).isoformat()


def my_zone() -> tzinfo:
    """The time zone of whoever runs this: TZ, else the machine's (tzset(3), localtime(5))."""
    named = os.environ.get("TZ", "").removeprefix(":")
    if named:
        try:
            return ZoneInfo(named)
        except (ZoneInfoNotFoundError, ValueError):
            raise RequestWrong(
                f"TZ is not a known time zone: {named!r}", hint="timedatectl"
            ) from None
    local = Path("/etc/localtime")
    if not local.exists():
        return UTC
    with local.open("rb") as file:
        return ZoneInfo.from_file(file)
