"""Plays several scenarios at once through two proxies, with or without a crash, and records them.

In each *tick*, one client of each scenario sends its next request.  The next tick starts when all
requests are answered or wait for a lock.  So a seed fixes nearly everything but the races after the
crash.
"""

import itertools
import math
import os
import random
import signal
import time
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace

from bench.pooling.proxy_peers import Flightmode
from bench.replays.history_connection import PATIENCE_S, Connection, Memory, connect, settle, wait_readable
from bench.replays.history_grammar import RESET, STORED, Role, Scenario, Step, generate_scenario, number_sql
from bench.replays.history_judge import SCENARIOS
from bench.replays.history_rules import GIVES_UP, LOST, Answer, Event, History
from bench.replays.replay_pair import Kind, Pair, count_replays

KINDS = (
    Kind("kill -9, promotion", 30, "promotion"),
    Kind("unsent WAL, kill -9, promotion", 40, "promotion", holds_wal=True),
    Kind("lost answers, kill -9, promotion", 15, "promotion", loses="answers"),
    Kind("kill -9, restart", 15, "restart"),
)
_CRASH_TICK = 12
_TICK_S = 0.1
"""How long a tick waits for a request that a proxy holds back."""


class _Play:
    """One scenario while it runs."""

    def __init__(self, number: int, scenario: Scenario, seed: float, clock: Iterator[int]) -> None:
        self.number, self._dice, self._clock = number, random.Random(seed), clock
        self._steps = {name: deque(steps) for name, steps in scenario.items()}
        self.size = sum(map(len, self._steps.values()))
        self.first_tick = 0
        self.connections: dict[str, Connection] = {}
        self.events: list[Event] = []
        self.open: dict[Connection, tuple[Step, int]] = {}
        self._memory = Memory(number)
        self._last = ""

    def connect(self, ports: list[int], stack: ExitStack) -> None:
        names = {step.connection for steps in self._steps.values() for step in steps}
        for name in sorted(names):
            connection = connect(self._dice.choice(ports))
            self.connections[name] = stack.enter_context(closing(connection))

    def list_ready(self) -> list[str]:
        busy = {step.client for step, _ in self.open.values()}
        return [name for name, steps in self._steps.items() if steps and name not in busy]

    def send_next(self) -> None:
        if ready := self.list_ready():
            if self._last not in ready or self._dice.random() < 0.5:
                self._last = self._dice.choice(ready)
            step = self._steps[self._last].popleft()
            connection = self.connections[step.connection]
            self.open[connection] = step, next(self._clock)
            self._memory.send(step, connection)

    def on_answer(self, connection: Connection, answer: Answer) -> None:
        step, sent = self.open.pop(connection)
        self.events.append(Event(step, sent, next(self._clock), answer))
        self._memory.note(step, answer)
        steps = self._steps[step.client]
        if answer.sqlstate == LOST:
            steps.clear()
        elif answer.sqlstate in GIVES_UP and step.role is not Role.LONE:
            while any(each.unit == step.unit for each in steps):
                steps.popleft()
            if not answer.is_idle:
                end = replace(step, label=f"{step.label}r", sql="ROLLBACK", role=Role.ROLLBACK)
                steps.appendleft(end)


@dataclass
class Outcome:
    histories: list[History]
    """The position of each is the number of its scenario."""
    kind: str


@dataclass
class Stage:
    """A pair of servers with two proxies."""

    pair: Pair
    second: Flightmode

    def count_replays(self) -> Counter[str]:
        return count_replays(self.pair.proxy) + count_replays(self.second)


class Round:
    """Plays once."""

    def __init__(self, stage: Stage, dice: random.Random, stack: ExitStack, subject: str | None) -> None:
        self._stage, self._pair, self._dice = stage, stage.pair, dice
        self._clock = itertools.count()
        self._plays: list[_Play] = []
        for number in range(SCENARIOS):
            seed = dice.random()
            self._plays.append(_Play(number, generate_scenario(dice, subject), seed, self._clock))
        self._monitor = Connection(self._pair.direct)
        self._monitor.run("".join(number_sql(RESET, each.number) for each in self._plays))
        for play in self._plays:
            play.connect([stage.pair.proxy.port, stage.second.port], stack)
        self._ticks = 0

    def play_calmly(self) -> Outcome:
        self._play_to_end()
        return self._collect("no crash", math.inf)

    def play_with_crash(self) -> Outcome:
        dice, pair, second = self._dice, self._pair, self._stage.second
        (kind,) = dice.choices(KINDS, [each.weight for each in KINDS])
        for play in self._plays:
            play.first_tick = _CRASH_TICK - dice.randint(2, max(2, min(play.size - 1, _CRASH_TICK)))
        unsent_from = dice.choice([0, 0, _CRASH_TICK - 4, _CRASH_TICK - 2])
        while self._ticks < _CRASH_TICK - 1:
            if kind.holds_wal and self._ticks == unsent_from:
                os.kill(self._monitor.count("SELECT pid FROM pg_stat_replication"), signal.SIGSTOP)
            self._tick()
        if kind.loses:
            pair.links[pair.primary.name].lose(kind.loses)
        self._tick(settles=not kind.loses and dice.random() < 0.7)
        crash = next(self._clock)
        pair.crash(kind, dice, also_tell=second)
        self._monitor = Connection(self._pair.direct)
        # The second proxy may hear of the new primary after the first one's clients have gone on.
        for _ in range(dice.choice([0, 0, 4, 8])):
            self._tick(within_s=0.01)
        second.term = pair.proxy.term
        second.news(pair.primary.name)
        self._play_to_end()
        return self._collect(kind.name, crash)

    def _tick(self, *, settles: bool = True, within_s: float = _TICK_S) -> None:
        for play in self._plays:
            if self._ticks >= play.first_tick:
                play.send_next()
        self._ticks += 1
        owners = {connection: play for play in self._plays for connection in play.open}

        def on_answer(connection: Connection, answer: Answer) -> None:
            owners[connection].on_answer(connection, answer)

        if settles:
            settle(list(owners), self._monitor, on_answer, within_s)

    def _play_to_end(self) -> None:
        until_s = time.monotonic() + PATIENCE_S
        while True:
            waiting = {link: step for play in self._plays for link, (step, _) in play.open.items()}
            if not any(play.list_ready() for play in self._plays):
                if not waiting:
                    return
                if not wait_readable(list(waiting), max(0, until_s - time.monotonic())):
                    raise TimeoutError(f"no answer to {[step.sql for step in waiting.values()]}")
            self._tick()

    def _collect(self, kind: str, crash: float) -> Outcome:
        histories = []
        for play in self._plays:
            stored = self._monitor.run(number_sql(STORED, play.number))
            histories.append(History(sorted(play.events, key=lambda x: x.sent), stored, crash))
        return Outcome(histories, kind)
