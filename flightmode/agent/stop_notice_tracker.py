"""Tracks the notice of a planned stop: whether etcd has it, and which proxies have confirmed it."""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from flightmode.model.traffic.proxy_stop_confirmations import ProxyRoster, StopAnnouncement

_log = structlog.get_logger("agent.stopping")

TELLS_S: Final = 2.0
"""How long to wait for etcd to store the notice.  After that, the stop goes ahead."""
CONFIRMS_S: Final = 2.0
"""How long to wait for the proxies after that.  The other proxies hold their clients meanwhile."""


class StopNotice:
    """The agent's loop announces and withdraws the notice.  The API supplies the roster."""

    def __init__(self) -> None:
        self._stop: StopAnnouncement | None = None
        self._roster = ProxyRoster()
        self._changed = asyncio.Event()

    def mark_announced(self, stop: StopAnnouncement) -> None:
        """Note that etcd has stored the notice.  A repeated notice is still the same stop."""
        if self._stop is None or self._stop.term != stop.term:
            self._stop = stop
            self._changed.set()

    def mark_withdrawn(self) -> None:
        """Note that etcd has stored a record without the notice."""
        self._stop = None

    def update_proxy_roster(self, roster: ProxyRoster) -> None:
        """Replace what is known about the proxies."""
        self._roster = roster
        self._changed.set()

    def are_proxies_idle(self) -> bool:
        """Whether every proxy has confirmed this stop, and has no transaction open."""
        return self._stop is not None and self._roster.are_idle(self._stop)

    async def wait_for_confirmations(self) -> None:
        """Wait until the proxies know of the stop, or until the time for that is over."""
        if not await self._wait_for_condition(lambda: self._stop is not None, TELLS_S):
            _log.info("the proxies may not know of this stop: etcd has not answered")
        elif not await self._wait_for_condition(lambda: not self._unconfirmed_proxies(), CONFIRMS_S):
            _log.warning("some proxies have not confirmed this stop", proxies=self._unconfirmed_proxies())

    async def wait_for_idle_proxies(self, within_s: float) -> None:
        """Wait until no proxy has a transaction open, for at most `within_s`.

        PostgreSQL can't show a statement that is still on its way to it.
        """
        await self._wait_for_condition(self.are_proxies_idle, within_s)

    def _unconfirmed_proxies(self) -> tuple[str, ...]:
        return () if self._stop is None else self._roster.unconfirmed_machines(self._stop)

    async def _wait_for_condition(self, holds: Callable[[], bool], within_s: float) -> bool:
        try:
            async with asyncio.timeout(within_s):
                while not holds():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return False
        return True
