"""The deep probe: does the primary accept a new connection, and its disk a small write (S10)?

A query over an existing connection detects neither a hung postmaster nor a stalled disk, because
established sessions keep working. The probe runs beside the loop, and every wait has a timeout.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace

import structlog

from flightmode.agent.clock import Clock
from flightmode.agent.wakeup import Wakeup
from flightmode.errors import FlightmodeError, ServerConnectTimeout, ServerSilent
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import NOT_PROBED, PostgresRunState, PrimaryProbe
from flightmode.postgres.port import PROBE_S, Postgres

_log = structlog.get_logger("agent.probe")

EVERY_S = 1.0
_AGAIN_S = 0.1
_ASKED = (PostgresRunState.PRIMARY, PostgresRunState.SILENT, PostgresRunState.STARTING)


class PrimaryProber:
    """Probes this node's primary, and tracks since when the probes have been failing."""

    def __init__(self, clock: Clock, wakeup: Wakeup) -> None:
        self._clock = clock
        self._wakeup = wakeup
        self._wanted = Wakeup()
        self.seen = NOT_PROBED

    def request_probe_now(self) -> None:
        """Run the next probe without the usual delay, because a decision depends on it."""
        self._wanted.set()

    async def run(self, postgres: Postgres, last_view: Callable[[], View | None]) -> None:
        """Probe periodically while PostgreSQL is primary, silent or starting, until cancelled."""
        while True:
            view = last_view()
            if view is None or view.server.run not in _ASKED:
                self.seen = NOT_PROBED
                await asyncio.sleep(EVERY_S)
                continue
            await self._probe_once(postgres)
            if self.seen.failing_since_s is None:
                await self._wanted.wait(EVERY_S)
            else:
                await asyncio.sleep(_AGAIN_S)

    async def _probe_once(self, postgres: Postgres) -> None:
        began_s = self._clock.now_s()
        since_s = self.seen.unwritten_since_s
        since_s = began_s if since_s is None else since_s
        try:
            await postgres.probe_write()
        except ServerSilent as failure:
            if self.seen.failing_since_s is None:
                _log.warning("PostgreSQL fails its probe", why=str(failure))
            seen = record_probe_failure(self.seen, failure, began_s, self._clock.now_s())
            self.seen = replace(seen, unwritten_since_s=since_s, unwritten_why=failure.message)
            self._wakeup.set()
        except FlightmodeError as failure:
            _log.debug("PostgreSQL refuses its probe", why=str(failure))
            self.seen = PrimaryProbe(unwritten_since_s=since_s, unwritten_why=failure.message)
        else:
            self.seen = PrimaryProbe(passed_s=began_s)


def record_probe_failure(before: PrimaryProbe, failure: ServerSilent, began_s: float, now_s: float) -> PrimaryProbe:
    """Return the probe state after one more failed probe, which ran from `began_s` to `now_s`.

    Time in which the agent or the machine was frozen does not count as a hang.  So each failure
    adds at most the probe's timeout and the delay before it.  After a freeze that is longer than
    the timeout, the count restarts, because this may be a different hang.
    """
    since_s, stood_s = max(began_s, now_s - PROBE_S), 0.0
    if before.failed_s is not None:
        stood_s = max(0.0, now_s - before.failed_s - PROBE_S - _AGAIN_S)
    if stood_s > PROBE_S:
        before = NOT_PROBED

    def counted_s(before_s: float | None) -> float:
        return since_s if before_s is None else before_s + stood_s

    return PrimaryProbe(
        failing_since_s=counted_s(before.failing_since_s),
        why=str(failure),
        deaf_since_s=counted_s(before.deaf_since_s) if isinstance(failure, ServerConnectTimeout) else None,
        failed_s=now_s,
    )
