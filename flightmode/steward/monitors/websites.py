"""The duty `websites`: every node asks for the user's own sites, and tells all nodes the result.

It needs no etcd.  `health/customer_impact.py` judges what the nodes saw.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import aiohttp

from flightmode.health.website_failures import SiteFailureStreak, update_failure_streak
from flightmode.model.traffic.customer_verdict import SITES_PATH, WebsiteCheck, WebsiteChecks
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.website_probe import MonitoredPage, probe_page
from flightmode.store import codec
from flightmode.trusted_authorities import load_trusted_authorities

NAME: Final = "websites"
_WELL_S: Final = 9.0
"""The pause for a site that is well.  The steward's next round comes after 10 s."""
_AILING_S: Final = 4.0
_AILING_REQUESTS: Final = 3
"""After a failure, each round makes several requests, to find out whether most fail."""

Tell = Callable[[str, Mapping[str, Any]], Awaitable[None]]


class WebsiteMonitor:
    """Checks the sites in [websites] from this node."""

    def __init__(self, pages: Mapping[str, MonitoredPage], tell: Tell, now_s: Callable[[], float]) -> None:
        self._pages, self._tell, self._now_s = pages, tell, now_s
        self._asked_s = dict.fromkeys(pages, -math.inf)
        self._troubles: dict[str, SiteFailureStreak | None] = dict.fromkeys(pages)

    def build_duty(self) -> Duty:
        async def work(_: DutyContext) -> None:
            await self.check_due_sites()

        return Duty(NAME, DutyPlacement.EVERYWHERE, _AILING_S, work, alone=self.check_due_sites)

    async def check_due_sites(self) -> None:
        """Ask for the sites whose turn has come, and tell all nodes."""
        now_s = self._now_s()
        due = [
            name
            for name, asked_s in self._asked_s.items()
            if self._troubles[name] is not None or now_s - asked_s >= _WELL_S
        ]
        if not due:
            return
        # New connections each time, because a customer has no old one either.
        connector = aiohttp.TCPConnector(ssl=load_trusted_authorities())
        async with aiohttp.ClientSession(connector=connector) as session:
            await asyncio.gather(*(self._probe_site(session, name, now_s) for name in due))
        looks = (
            WebsiteCheck(name) if each is None else WebsiteCheck(name, each.failing_s, each.evidence)
            for name, each in self._troubles.items()
        )
        await self._tell(SITES_PATH, {"sites": codec.to_data(WebsiteChecks(tuple(looks)))})

    async def _probe_site(self, session: aiohttp.ClientSession, name: str, now_s: float) -> None:
        self._asked_s[name] = now_s
        count = 1 if self._troubles[name] is None else _AILING_REQUESTS
        for each in await asyncio.gather(*(probe_page(session, self._pages[name]) for _ in range(count))):
            failure = None if each.is_healthy else each.evidence
            self._troubles[name] = update_failure_streak(self._troubles[name], now_s, failure)
