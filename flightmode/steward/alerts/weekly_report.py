"""The duty `week`: runs the preflight checks every hour, for the weekly report.

The checks ask whether the owner could be out of reach for the next 24 hours.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import datetime, tzinfo
from typing import Any, Final, Protocol

from flightmode.errors import RecordUnreadable
from flightmode.model.drill import Drills
from flightmode.model.entry_overview import PATH as ENTRY_PATH
from flightmode.model.entry_overview import EntryOverview
from flightmode.model.status import Status
from flightmode.parts.drills.store.facts import DRILL_PATHS, drills_in
from flightmode.parts.entry.rules.preflight import EntryFacts
from flightmode.preflight.flight import DAY_S, Token, checks
from flightmode.preflight.flight_facts import ASKED, Answers, Expected, facts_from
from flightmode.preflight.week import Week, with_drills, with_look
from flightmode.steward.duty import DutyContext
from flightmode.store import codec
from flightmode.store.limit_reports import reports_in

NAME: Final = "week"
EVERY_S: Final = 3600.0


class StatusClient(Protocol):
    """Reads the cluster's state from the nodes' APIs."""

    async def status(self) -> Status | None:
        """Return the freshest status.  None if no node answers."""

    async def ask(self, path: str) -> Any:
        """Return the first valid answer of a node.  None if no node answers."""


class Judging:
    """Runs the same checks as `flightmode preflight`."""

    def __init__(
        self,
        client: StatusClient,
        expected: Expected,
        tokens: Callable[[], Awaitable[Sequence[Token]]],
        zone: tzinfo,
        wall_s: Callable[[], float],
    ) -> None:
        """`tokens` looks up when the tokens expire."""
        self._client, self._expected, self._tokens = client, expected, tokens
        self._zone, self._wall_s = zone, wall_s

    async def work(self, context: DutyContext) -> None:
        """Run the checks, and add the result to the week's report.  Raises StoreError, DutyLost."""
        status = await self._client.status()
        if status is None:
            # The alarms already report that no node answers.
            return
        alerts, backups, readings, history, limits = await asyncio.gather(
            *map(self._client.ask, ASKED)
        )
        expected = replace(self._expected, tokens=await self._tokens())
        entry = await self._entry() if expected.has_entry else None
        drills = drills_in(*await asyncio.gather(*map(self._client.ask, DRILL_PATHS)))
        wall_s = self._wall_s()
        if drills is not None and _is_disturbed(drills.drills, wall_s):
            return
        reports = reports_in(limits)
        answers = Answers(status, alerts, backups, readings, history, reports, entry, drills)
        found = checks(facts_from(answers, expected, wall_s, wall_s + DAY_S))
        before = await context.reports.report(Week, NAME) or Week()
        week = with_look(before, self._date_of(wall_s), found)
        if drills is not None:
            week = with_drills(week, drills.results, self._date_of)
        await context.reports.publish(week)

    def _date_of(self, wall_s: float) -> str:
        return datetime.fromtimestamp(wall_s, self._zone).date().isoformat()

    async def _entry(self) -> EntryFacts:
        """Look at the web entry.  It asks for no test record, which would change DNS each hour."""
        answer = await self._client.ask(ENTRY_PATH)
        try:
            return EntryFacts(None if answer is None else codec.from_data(EntryOverview, answer))
        except RecordUnreadable as wrong:
            return EntryFacts(None, wrong.message)


def _is_disturbed(drills: Drills, wall_s: float) -> bool:
    """Whether a drill runs.  The look would then say nothing about the day."""
    return drills.request is not None and wall_s < drills.request.expires_wall_s
