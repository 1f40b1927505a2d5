"""The duty `cache`: asks the cache's servers and Sentinels, and reports what they say."""

from collections.abc import Awaitable, Callable
from typing import Final

from flightmode.model.app.cache import DUTY, CacheObservation, CacheReport
from flightmode.steward.duty import DutyContext

EVERY_S: Final = 10.0
_PUBLISH_S: Final = 30.0


async def watch_cache(look: Callable[[], Awaitable[CacheObservation]], context: DutyContext) -> None:
    """Run one round.  An unchanged report is written less often.  Raises StoreError, DutyLost."""
    seen, stored = await look(), await context.reports.read_report(CacheReport, DUTY)
    if stored is None or stored.seen != seen or not 0 <= context.wall_s - stored.wall_s < _PUBLISH_S:
        await context.reports.publish(CacheReport(context.wall_s, seen))
