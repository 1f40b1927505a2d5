"""The guard's side of a hold: asks the deploy for one, and tells it when to end."""

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from flightmode.parts.app.migration.events import (
    DEPLOY_AGAIN,
    REFUSAL,
    EventKind,
    GuardSettings,
    MigrationEvent,
    MigrationStopped,
)

_POLL_S: Final = 0.01
_GRANT_WITHIN_S: Final = 90.0
"""A deploy answers sooner, even if it waits for workers and for slow requests."""
_NAMED_CHANGES: Final = 3


class GuardHold:
    """The hold that all sessions of a migration share."""

    def __init__(self, settings: GuardSettings) -> None:
        self._settings = settings
        self._needed_by = set[str]()
        self._number = 0
        self._asked_s: float | None = None
        self.granted_s: float | None = None
        self.is_incompatible = False
        """Whether an incompatible change has been committed.  Then only the deploy ends the hold."""

    @property
    def is_pending(self) -> bool:
        """Whether `acquire` would wait."""
        return self._settings.can_hold and self.granted_s is None and not self.is_incompatible

    def tell(self, kind: EventKind, text: str = "") -> None:
        """Send the deploy an event."""
        with Path(self._settings.events_file).open("a", encoding="utf-8") as events:
            events.write(f"{MigrationEvent(kind, text, self._number).encode()}\n")

    async def acquire(self, session: str, changes: Sequence[str]) -> None:
        """Return when requests are held.  It may be cancelled and repeated.  Raises MigrationStopped."""
        if self.is_incompatible or not self._settings.can_hold:
            return
        self._needed_by.add(session)
        if self._asked_s is None:
            self._asked_s = time.monotonic()
            self._number += 1
            self.tell(EventKind.HOLD, _summarize(changes))
        asked_s = self._asked_s
        while self.granted_s is None:
            answer = self._read_grant()
            if answer == str(self._number):
                self.granted_s = time.monotonic()
            elif answer == str(REFUSAL) or time.monotonic() - asked_s > _GRANT_WITHIN_S:
                cause = f"it {_summarize(changes)}, and requests could not be held for that"
                raise MigrationStopped(cause, DEPLOY_AGAIN)
            else:
                await asyncio.sleep(_POLL_S)

    def release(self, session: str) -> None:
        """End the hold, unless another session or a committed change needs it."""
        self._needed_by.discard(session)
        if self._asked_s is not None and not self._needed_by and not self.is_incompatible:
            self._asked_s = None
            self.granted_s = None
            self.tell(EventKind.RELEASE)

    def note_commit(self, changes: Sequence[str]) -> None:
        """Note that these incompatible changes are committed."""
        if not self.is_incompatible:
            self.is_incompatible = True
            self.tell(EventKind.INCOMPATIBLE, _summarize(changes))

    def _read_grant(self) -> str:
        return Path(self._settings.grant_file).read_text(encoding="utf-8").strip()


def _summarize(changes: Sequence[str]) -> str:
    rest = len(changes) - _NAMED_CHANGES
    return ", ".join(changes[:_NAMED_CHANGES]) + (f", and {rest} more" if rest > 0 else "")
