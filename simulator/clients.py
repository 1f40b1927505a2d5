"""Simulated clients, which write each row once and record what they were told.

Some run on their own host and search for the primary.  One runs on each database host and only
writes to the local server, even when its host is cut off.
"""

from collections.abc import Callable, Sequence
from itertools import count
from random import Random

from simulator.history import Acknowledged, History, Seen
from simulator.network import Network
from simulator.postgres import SimServer
from simulator.timeouts import Patience

_PATIENCE_S = 2.0
_REFUSED_S = 2.0
"""The longest retry delay of a client on a database host whose server refuses clients."""


class Client:
    """One client: a row at a time."""

    def __init__(
        self,
        host: str,
        servers: Sequence[SimServer],
        network: Network,
        history: History,
        dice: Random,
        rows: count[int],
    ) -> None:
        self._host = network.hosts[host]
        self._servers = servers
        self._network = network
        self._history = history
        self._dice = dice
        self._rows = rows
        self._at = 0
        self._pending: int | None = None
        self._turn = 0
        self._patience = Patience[int](self._host.loop, _PATIENCE_S, lambda row: row == self._pending, self._give_up)
        self.acknowledged: Callable[[str], None] = lambda _: None
        self._again(self._dice.random())

    def welcome(self) -> None:
        """The server beside it takes clients now: to write just then finds the more."""
        if self._pending is None:
            self._again(0.0)

    def _again(self, delay_s: float) -> None:
        """Schedule the next write after `delay_s`, and cancel the one that was scheduled."""
        self._turn += 1
        self._host.loop.after(delay_s, self._write, self._turn)

    def _write(self, turn: int) -> None:
        if turn != self._turn:
            return
        if not self._host.up or self._host.frozen:
            self._again(0.5)
            return
        row = self._pending = next(self._rows)
        server = self._servers[self._at]
        self._send(server, "commit", row)
        if self._dice.random() < 0.3:
            self._send(server, "read", None)
        self._patience.begin(row)

    def _send(self, server: SimServer, what: str, row: int | None) -> None:
        self._network.send(self._host.name, server.name, self._arrive, server, what, row)

    def _arrive(self, server: SimServer, what: str, row: int | None) -> None:
        def answer(outcome: str, about: int | None) -> None:
            self._network.send(server.name, self._host.name, self._told, server, outcome, about)

        if what == "read":
            server.sessions.read(answer)
        elif row is not None:
            server.sessions.commit(row, answer)

    def _told(self, server: SimServer, outcome: str, row: int | None) -> None:
        assert row is not None
        at_s = self._host.loop.time()
        if outcome == "seen":
            self._history.add(Seen(at_s, server.name, row))
            return
        if outcome == "acknowledged":
            # An acknowledgement counts even if no client waits for it any more.
            self._history.add(Acknowledged(at_s, server.name, row))
            self.acknowledged(server.name)
        if row != self._pending:
            return
        self._pending = None
        if outcome != "acknowledged":
            self._elsewhere()
        self._again(self._dice.uniform(0.02, self._most_s(outcome)))

    def _most_s(self, outcome: str) -> float:
        """Return the longest delay before the next row.

        A local client has more to lose by a long one.
        """
        if len(self._servers) > 1:
            return 0.8
        return _REFUSED_S if outcome == "refused" else 0.2

    def _give_up(self, _row: int) -> None:
        self._pending = None
        self._elsewhere()
        self._again(0.0)

    def _elsewhere(self) -> None:
        self._at = (self._at + 1) % len(self._servers)
