"""Lets plain PostgreSQL judge a history: it must produce the same one, without proxy or failure.

The judge sends the history's requests to a plain server, in each order that agrees with the
clients' own: an answer that had arrived before a request was sent also comes first here.  One order
with the same answers and the same stored rows is the proof.  A block that had only read at the
crash may count as one that began after it.
"""

import heapq
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from bench.harness.postgres_servers import Server, room
from bench.replays.history_connection import PATIENCE_S, Connection, Memory, connect, settle, wait_readable
from bench.replays.history_grammar import RESET, SCHEMA, STORED, number_sql
from bench.replays.history_rules import (
    Answer,
    Fault,
    History,
    Move,
    compare_values,
    format_stored,
    is_alike,
    list_readings,
    list_ready,
    plan_moves,
)

SCENARIOS = 5
"""How many scenarios share a crash."""
SETTINGS = "deadlock_timeout = '20ms'\njit = off\nshared_buffers = '8MB'\n"
MOST_ORDERS = 2000
_TWO_HOLDERS = "a lock with two holders"
_CONNECTIONS = ("a", "b", "c", "a'", "b'", "c'")

_Choice = tuple[int, bool]
"""A move, and whether it is left out."""


def build_schema() -> str:
    tables = (number_sql(SCHEMA + RESET, number) for number in range(SCENARIOS))
    return f"GRANT CREATE ON SCHEMA public TO app; SET ROLE app; {''.join(tables)} RESET ROLE"


@dataclass
class _Trial:
    """The state of one order."""

    history: History
    moves: list[Move]
    memory: Memory
    path: list[_Choice] = field(default_factory=list)
    started: set[int] = field(default_factory=set)
    ended: set[int] = field(default_factory=set)
    running: dict[Connection, int] = field(default_factory=dict)
    answers: list[tuple[Move, Answer]] = field(default_factory=list)
    forks: list[list[_Choice]] = field(default_factory=list)
    """The starts of the orders that leave this one."""
    fault: Fault | None = None

    def list_choices(self) -> list[_Choice]:
        """Return what can happen next, the most likely first."""
        ready = list_ready(self.moves, self.started, self.ended)
        if eager := [at for at in ready if self.moves[at].is_eager]:
            return [(eager[0], False)]
        if self.history.has_crash:
            ready.sort(key=lambda at: self.moves[at].answered)
        left_out = [(at, True) for at in ready if self.moves[at].is_optional]
        return [*((at, False) for at in ready), *left_out]

    def on_answer(self, connection: Connection, answer: Answer) -> None:
        at = self.running.pop(connection)
        move = self.moves[at]
        if move.expected is not None:
            if not is_alike(self.history, move.expected, answer):
                kind = "another answer"
                if move.expected.sqlstate:
                    kind = f"a false error {move.expected.sqlstate}"
                self.fault = Fault(kind, f"for {move.step.label}, PostgreSQL answers: {answer}")
                return
            self.memory.note(move.step, answer)
        self.ended.add(at)
        self.answers.append((move, answer))


class Judge:
    """Has a plain server to itself."""

    def __init__(self, port: int, stack: ExitStack) -> None:
        self._monitor = stack.enter_context(closing(connect(port, "postgres")))
        self._clients = {name: stack.enter_context(closing(connect(port))) for name in _CONNECTIONS}
        self.orders = 0
        """How many orders it has run."""

    def find_fault(self, history: History, number: int = 0) -> Fault | None:
        """Return None if the history is possible.  Otherwise, say where the best order failed."""
        readings = [(each, plan_moves(each)) for each in list_readings(history)]
        starts: list[tuple[int, int, int, list[_Choice]]] = [(0, 0, at, []) for at in range(len(readings))]
        best: _Trial | None = None
        for _ in range(MOST_ORDERS * len(readings)):
            detours, _, reading, start = heapq.heappop(starts)
            trial = _Trial(*readings[reading], Memory(number))
            self._run_order(trial, start, number)
            if trial.fault is None:
                return None
            if best is None or len(trial.ended) > len(best.ended):
                best = trial
            for fork in trial.forks:
                heapq.heappush(starts, (detours + 1, -len(fork), reading, fork))
            if not starts:
                return best.fault
        return Fault("undecided", f"none of {MOST_ORDERS} orders fits: {best and best.fault}")

    def _run_order(self, trial: _Trial, start: list[_Choice], number: int) -> None:
        self.orders += 1
        if self.orders % 200 == 0:
            self._monitor.run("VACUUM")
        self._monitor.run(number_sql(RESET, number))
        while trial.fault is None and (choices := trial.list_choices()):
            depth = len(trial.path)
            # If two waiters have raced, the server may have left the path to `start`.
            if depth < len(start) and start[depth] in choices:
                choices = [start[depth]]
            elif depth >= len(start):
                trial.forks += [[*trial.path, each] for each in choices[1:]]
            self._make_move(trial, choices[0])
        if trial.fault is None and trial.running:
            label = trial.moves[min(trial.running.values())].step.label
            trial.fault = Fault(_TWO_HOLDERS, f"{label} must wait for a lock")
        if trial.fault is None:
            stored = self._monitor.run(number_sql(STORED, number))
            if is_alike(trial.history, trial.history.stored, stored):
                trial.fault = compare_values(trial.history, trial.answers, stored)
            else:
                trial.fault = Fault("other rows", f"PostgreSQL stores: {format_stored(stored)}")
        else:
            self._roll_back()

    def _make_move(self, trial: _Trial, choice: _Choice) -> None:
        at, is_left_out = choice
        trial.path.append(choice)
        trial.started.add(at)
        if is_left_out:
            trial.ended.add(at)
            return
        step = trial.moves[at].step
        connection = self._clients[step.connection]
        trial.running[connection] = at
        trial.memory.send(step, connection)
        if not settle(list(trial.running), self._monitor, trial.on_answer, PATIENCE_S):
            raise TimeoutError(f"the plain server does not answer {step.sql}")

    def _roll_back(self) -> None:
        """End every transaction.  A waiting request ends once the others have rolled back."""
        waiting = {each for each in self._clients.values() if each.is_busy}
        for connection in set(self._clients.values()) - waiting:
            connection.run("ROLLBACK")
        while waiting:
            readable = wait_readable(list(waiting), PATIENCE_S)
            if not readable:
                raise TimeoutError("the plain server does not end a request")
            for connection in readable:
                if connection.receive():
                    connection.run("ROLLBACK")
                    waiting.remove(connection)


@contextmanager
def start_judge(bin_dir: Path) -> Iterator[Judge]:
    with room("fm-judge-") as base, ExitStack() as stack:
        server = Server(base, "plain", settings=SETTINGS, bin_dir=bin_dir)
        stack.callback(server.kill)
        server.create()
        server.start()
        server.sql("CREATE ROLE app LOGIN", build_schema())
        yield Judge(server.port, stack)
