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

from history_connection import PATIENCE_S, Connection, Memory, connect, settle, wait_readable
from history_grammar import RESET, STORED, Role, Scenario, Step, generate_scenario, number_sql
from history_judge import SCENARIOS
from history_rules import GIVES_UP, LOST, Answer, Event, Fault, History
from proxy_peers import Flightmode
from replay_pair import Kind, Pair, count_replays

KINDS = (
    Kind("kill -9, promotion", 30, "promotion"),
    Kind("unsent WAL, kill -9, promotion", 40, "promotion", holds_wal=True),
    Kind("lost answers, kill -9, promotion", 15, "promotion", loses="answers"),
    Kind("kill -9, restart", 15, "restart"),
)
_CRASH_TICK = 12
_TICK_S = 0.1
"""How long a tick waits for a request that a proxy holds back."""
_SLOT = "SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')"
_CHANGES = """SELECT count(*) FROM pg_logical_slot_peek_changes('consumer', NULL, NULL,
  'only-local', '{}') WHERE starts_with(data, 'table ')"""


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
    faults: list[Fault]
    """What is wrong besides the histories."""


class Stage:
    """A pair of servers with two proxies."""

    def __init__(self, pair: Pair, second: Flightmode, has_slots: bool) -> None:
        self.pair, self.second, self.has_slots = pair, second, has_slots
        self._earlier: Counter[str] = Counter()

    def count_replays(self) -> Counter[str]:
        return self._earlier + count_replays(self.pair.proxy) + count_replays(self.second)

    def drop_slot(self, monitor: Connection) -> None:
        """Start the proxies again too.  They would use no origins for a while."""
        self._earlier = self.count_replays()
        monitor.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        for proxy in (self.pair.proxy, self.second):
            proxy.stop()
            proxy.front = replace(proxy.front, primary=self.pair.primary.name)
            proxy.start()


class Round:
    """Plays once."""

    def __init__(self, stage: Stage, dice: random.Random, stack: ExitStack, subject: str | None) -> None:
        self._stage, self._pair, self._dice, self._stack = stage, stage.pair, dice, stack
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
        self._slot_tick: int | None = None
        self._slot: Connection | None = None

    def play_calmly(self) -> Outcome:
        if self._dice.random() < 0.3 and self._stage.has_slots:
            self._slot_tick = self._dice.randrange(1, 8)
        self._play_to_end()
        faults = []
        if self._slot:
            if (answer := self._slot.await_answer()).sqlstate:
                raise RuntimeError(f"the slot was not created: {answer}")
            every, local = (self._monitor.count(_CHANGES.format(each)) for each in ("off", "on"))
            if local != every:
                detail = f"a slot that filters by origin gets {local} of {every} changes"
                faults.append(Fault("a consumer skips a transaction", detail))
        return self._collect("no crash", math.inf, faults)

    def play_with_crash(self) -> Outcome:
        dice, pair, second = self._dice, self._pair, self._stage.second
        (kind,) = dice.choices(KINDS, [each.weight for each in KINDS])
        if dice.random() < 0.03 and self._stage.has_slots:
            self._slot_tick = dice.randrange(4, _CRASH_TICK)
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
        return self._collect(kind.name, crash, [])

    def _tick(self, *, settles: bool = True, within_s: float = _TICK_S) -> None:
        if self._ticks == self._slot_tick:
            self._slot = connect(self._pair.primary.port, "postgres", "slot")
            self._stack.callback(self._slot.close)
            self._slot.send(_SLOT)
            # It is answered at once, or it waits for the transactions that have written.
            wait_readable([self._slot], 0.05)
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

    def _collect(self, kind: str, crash: float, faults: list[Fault]) -> Outcome:
        histories = []
        for play in self._plays:
            stored = self._monitor.run(number_sql(STORED, play.number))
            histories.append(History(sorted(play.events, key=lambda x: x.sent), stored, crash))
        if self._slot:
            self._stage.drop_slot(self._monitor)
        return Outcome(histories, kind + ", a slot appears" * bool(self._slot), faults)
