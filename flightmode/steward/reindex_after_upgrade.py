"""The leader's duty `reindex`: rebuilds the indexes that a major upgrade has left marked.

The upgrade does that itself.  But it can end with an error, and a backup can hold the marks too.
The duty also notes the indexes that a minor release has outdated.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from flightmode.model.postgres.major_upgrade import ENDED
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.reindex")

NAME: Final = "reindex"
EVERY_S: Final = 30.0
_AGAIN_S: Final = 3600.0


class ReindexDuty:
    """Looks for marks once in each term, and once an hour while a rebuild fails."""

    def __init__(
        self, rebuild: Callable[[], Awaitable[list[str]]], note_outdated: Callable[[], Awaitable[None]]
    ) -> None:
        self._rebuild, self._note_outdated = rebuild, note_outdated
        self._clean_term: int | None = None
        self._failed_s: float | None = None

    async def work(self, context: DutyContext) -> None:
        state = context.state
        upgrades = state.upgrade is not None and state.upgrade.phase not in ENDED
        if not upgrades:
            # A restart can bring another minor release without a new term.
            await self._note_outdated()
        rests = self._failed_s is not None and 0 <= context.wall_s - self._failed_s < _AGAIN_S
        if upgrades or rests or state.term == self._clean_term:
            return
        if failed := await self._rebuild():
            self._failed_s = context.wall_s
            _log.error("queries are slow without these indexes", failed=failed)
        else:
            self._clean_term = state.term
