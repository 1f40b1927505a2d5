"""Parses the times that the operator types, in the operator's time zone."""

import importlib.resources
import os
import re
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from zoneinfo import TZPATH, ZoneInfo, ZoneInfoNotFoundError

from flightmode.backups.rules.time_parsing import parse_future_time
from flightmode.errors import MomentUnclear, RequestWrong
from flightmode.operations.clients.submit_and_await_request import operator_client

if TYPE_CHECKING:
    from flightmode.operations.local.cluster_dir import ClusterDir

_BEFORE_CHANGE: Final = re.compile(r"before the last (?:switchover|failover)")
_ASKED: Final = 200


def parse_deadline(text: str) -> float:
    """Parse a future time ("3d", "12h" or a date) into Unix time.

    Raises MomentUnclear, RequestWrong.
    """
    return parse_future_time(text, time.time(), local_zone())


async def resolve_before_failover(cluster_dir: ClusterDir, text: str) -> float | None:
    """If the text means "before the last failover", return that failover's time.  Otherwise None.

    Raises MomentUnclear if there was no such change, or NodeUnreachable.
    """
    if _BEFORE_CHANGE.fullmatch(text.strip()) is None:
        return None
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        return last_failover_time((await cluster.get_best(f"/history?count={_ASKED}")).body)


def last_failover_time(history: Sequence[Mapping[str, Any]]) -> float:
    """Return when the primary last changed, from the answer of GET /history.  Raises MomentUnclear.

    The first term and an in-place restore don't count.
    """
    changes = [each for each in history if each["previous"] not in (None, each["leader"])]
    if not changes:
        raise MomentUnclear("no other node has become the primary yet")
    return float(changes[-1]["wall_s"])


def format_utc(wall_s: float) -> str:
    """Format a time in UTC, so that a machine in any time zone reads it correctly."""
    return datetime.fromtimestamp(wall_s, UTC).isoformat()


def local_zone_name() -> str | None:
    """Return the name of the operator's time zone, for another machine.  None if it has none."""
    named = os.environ.get("TZ", "").removeprefix(":")
    # macOS may call the directory zoneinfo.default.
    return named or os.path.realpath("/etc/localtime").partition("/zoneinfo")[2].partition("/")[2] or None


def read_local_zone_file() -> bytes:
    """Return the rules of `local_zone` as a TZif file, for a machine that may lack its name.  Empty for UTC."""
    named = os.environ.get("TZ", "").removeprefix(":")
    for path in [Path(each, named) for each in TZPATH] if named else [Path("/etc/localtime")]:
        if path.is_file():
            return path.read_bytes()
    return importlib.resources.files("tzdata.zoneinfo").joinpath(named).read_bytes() if named else b""


def local_zone() -> tzinfo:
    """Return the operator's time zone: TZ, or else the machine's (tzset(3), localtime(5))."""
    named = os.environ.get("TZ", "").removeprefix(":")
    if named:
        try:
            return ZoneInfo(named)
        except ZoneInfoNotFoundError, ValueError:
            raise RequestWrong(f"TZ is not a known time zone: {named!r}", hint="timedatectl") from None
    local = Path("/etc/localtime")
    if not local.exists():
        return UTC
    with local.open("rb") as file:
        return ZoneInfo.from_file(file)
