"""Logs in to each database in turn, and tries the logins that other nodes refuse (S10).

Open sessions outlive a damaged file that every new session must read, so the loop's own session shows nothing.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.agent.clock import Clock
from flightmode.decide.refused_logins import list_logins_to_compare, may_be_own_fault
from flightmode.errors import PostgresError, ServerRefusedConnection, ServerSilent
from flightmode.model.cluster.view import View
from flightmode.model.postgres.login_refusal import ANY_DATABASE, NO_LOGINS, LoginChecks, LoginRefusal
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.postgres.port import LoginTester

_log = structlog.get_logger("agent.probe")

_EVERY_S: Final = 5.0
_IN_TROUBLE_S: Final = 1.0
_ASKED: Final = (PostgresRunState.PRIMARY, PostgresRunState.STANDBY, PostgresRunState.STARTING)


class LoginProber:
    """Keeps `seen` up to date, beside the loop."""

    def __init__(self, clock: Clock, tester: LoginTester) -> None:
        self._clock, self._tester = clock, tester
        self._database = ANY_DATABASE
        """The one whose turn it was last."""
        self._first: LoginRefusal | None = None
        """The first refusal of the series, whose position is too early."""
        self.seen = NO_LOGINS

    async def run(self, last_view: Callable[[], View | None]) -> None:
        """Probe until cancelled."""
        due_s = 0.0
        while True:
            await asyncio.sleep(_IN_TROUBLE_S)
            view = last_view()
            if view is None or view.server.run not in _ASKED:
                self._first, self.seen = None, NO_LOGINS
                continue
            if self._first is not None or view.probe.unwritten_since_s is not None or self._clock.now_s() >= due_s:
                due_s = self._clock.now_s() + _EVERY_S
                self._note_outcome(view, await self._find_refusal(view))
            accepted = [each for each in list_logins_to_compare(view) if await self._is_accepted(each)]
            self.seen = replace(self.seen, accepted=tuple(accepted))

    async def _find_refusal(self, view: View) -> LoginRefusal | None:
        """Try the next database, or the same one while it refuses."""
        database = ANY_DATABASE
        try:
            names = await self._tester.list_databases()
            if self._first is None or self._database not in names:
                self._database = [*(each for each in names if each > self._database), *names, ANY_DATABASE][0]
            database = self._database
            await self._tester.try_login(database)
        except ServerSilent:
            return None
        except ServerRefusedConnection as refusal:
            if may_be_own_fault(refusal.sqlstate, view.server.run):
                # Two spaces follow the severity in every language.
                why = refusal.message.split(":  ", 1)[-1].partition("\n")[0][:300]
                return LoginRefusal(database, refusal.sqlstate, why, self._clock.now_s(), view.server.position)
        return None

    def _note_outcome(self, view: View, now: LoginRefusal | None) -> None:
        first = self._first
        if now is None or first is None or (now.database, now.sqlstate) != (first.database, first.sqlstate):
            self._first, self.seen = now, LoginChecks(accepted=self.seen.accepted)
        elif view.looked_s > first.since_s:
            if self.seen.refused is None:
                _log.warning("PostgreSQL refuses a login", database=now.database, why=now.why)
            refused = self.seen.refused or replace(first, position=now.position)
            self.seen = replace(self.seen, refused=refused, refused_s=now.since_s)

    async def _is_accepted(self, login: LoginRefusal) -> bool:
        try:
            await self._tester.try_login(login.database)
        except PostgresError:
            return False
        return True
