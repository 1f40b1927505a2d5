"""Says what a plain server must do to prove a history, and compares the results.  Pure.

A *history* is what the clients of one scenario sent and were told, and what was stored in the end.
Its moments come from one counter, so they only give an order.
"""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import pairwise, permutations, product

from bench.replays.history_grammar import Role, Step

KEY, CLOCK = 20, 1184
"""The types of generated values: bigint and timestamptz."""
RETRY, UNKNOWN, LOST = "40001", "08007", "lost"
_RACES = ("40P01", "55P03")
"""Timing decides who meets a deadlock or a busy lock.  A client then gives up its transaction."""
GIVES_UP = (RETRY, UNKNOWN, *_RACES)
_LAST_WORDS = "the server of this session was lost"

Row = tuple[str | None, ...]


@dataclass(frozen=True, slots=True)
class Result:
    tag: str
    columns: tuple[tuple[str, int], ...] = ()
    """The name and the type of each."""
    rows: tuple[Row, ...] = ()


@dataclass(frozen=True, slots=True)
class Answer:
    results: tuple[Result, ...] = ()
    sqlstate: str = ""
    message: str = ""
    notices: tuple[str, ...] = ()
    is_idle: bool = True
    """No transaction is open afterwards."""

    @property
    def was_pinned(self) -> bool:
        """Whether the proxy hung up, because it had not yet looked up a function at the crash."""
        return self.sqlstate == LOST and "Session state that was lost: Function" in self.message

    def __str__(self) -> str:
        parts = [f"{each.tag} {_format_rows(each.rows)}".strip() for each in self.results]
        error = [f"{self.sqlstate} {self.message}"] if self.sqlstate else []
        return "; ".join([*self.notices, *parts, *error])


@dataclass(frozen=True, slots=True)
class Event:
    step: Step
    sent: float
    answered: float
    answer: Answer


@dataclass(frozen=True, slots=True)
class History:
    events: Sequence[Event]
    """In the order in which they were sent."""
    stored: Answer
    crash: float = math.inf

    @property
    def has_crash(self) -> bool:
        return self.crash < math.inf

    def list_unit(self, unit: str) -> list[Event]:
        return [each for each in self.events if each.step.unit == unit]

    def is_committed(self, unit: str) -> bool:
        """Whether the client was told that the transaction has committed."""
        return any(
            each.step.role in (Role.COMMIT, Role.LONE)
            and not each.answer.sqlstate
            and Result("ROLLBACK") not in each.answer.results
            for each in self.list_unit(unit)
        )

    def list_interrupted(self) -> list[str]:
        """Return the transactions that had done work at the crash, and were not over."""
        worked = {
            each.step.unit
            for each in self.events
            if each.step.role in (Role.WORK, Role.PROBE) and each.answered < self.crash
        }
        return [
            unit
            for unit in sorted(worked)
            if all(each.answered > self.crash for each in self.list_unit(unit) if each.answer.is_idle)
        ]


@dataclass(frozen=True, slots=True)
class Move:
    """A request to the plain server.  It must start and end between `sent` and `answered`."""

    step: Step
    sent: float
    answered: float
    expected: Answer | None = None
    """None accepts any answer."""
    is_optional: bool = False
    is_eager: bool = False
    """No order gains from sending it later than at once."""


@dataclass(frozen=True, slots=True)
class Fault:
    kind: str
    detail: str


def find_replayed_write(history: History) -> Fault | None:
    """A block that had written at the crash must not go on, even where one server could have done that."""
    for unit in history.list_interrupted():
        events = history.list_unit(unit)
        before = [result.tag for each in events if each.answered < history.crash for result in each.answer.results]
        after = [result.tag for each in events if each.sent > history.crash for result in each.answer.results]
        if any(tag.startswith(("INSERT", "UPDATE", "DELETE")) for tag in before) and set(after) - {"ROLLBACK"}:
            return Fault("a block that had written went on", f"it began with {unit}")
    return None


def list_readings(history: History) -> Iterator[History]:
    """Yield the history itself, and then each way in which blocks that had only read can have begun again.

    Such a block rolls back with the crash, and gets all of its answers a second time before its next one.
    """
    for restarts in product(*([(), *_list_restarts(history, unit)] for unit in history.list_interrupted())):
        events = list(history.events)
        for *reads, following in filter(None, restarts):
            end = replace(reads[0].step, sql="ROLLBACK", role=Role.ROLLBACK)
            again = [(end, Answer((Result("ROLLBACK"),))), *((each.step, each.answer) for each in reads)]
            at = events.index(following)
            events[at:at] = [Event(step, history.crash, following.answered, answer) for step, answer in again]
        yield replace(history, events=events)


def _list_restarts(history: History, unit: str) -> Iterator[Sequence[Event]]:
    """Yield what the lost server may have answered, with the request after it.

    Either server may have answered a request that was under way at the crash.
    """
    events = history.list_unit(unit)
    for at, (last, following) in enumerate(pairwise(events)):
        if not last.step.only_reads or last.sent > history.crash or following.answer.sqlstate == RETRY:
            return
        if following.answered > history.crash:
            yield events[: at + 2]


def plan_moves(history: History) -> list[Move]:
    """Return what the plain server must do.  The moves of one connection stay in their order."""
    has_probes = any(each.step.role is Role.PROBE for each in history.events)
    moves: list[Move] = []
    given_up: set[str] = set()
    for event in history.events:
        step, answer = event.step, event.answer
        if step.unit in given_up:
            continue
        move = Move(step, event.sent, event.answered)
        # A transaction that never commits may have ended with the crash.
        began = history.list_unit(step.unit)[0].sent
        ends_from = min(event.sent, history.crash) if began < history.crash else event.sent
        sqlstate = _find_sqlstate(history, event)
        if sqlstate not in (GIVES_UP if history.has_crash else _RACES):
            is_undone = answer.is_idle and answer.results == (Result("ROLLBACK"),)
            is_eager = step.role in (Role.BEGIN, Role.LOCAL) or (is_undone and not has_probes)
            sent = ends_from if is_undone else event.sent
            moves.append(replace(move, sent=sent, expected=answer, is_eager=is_eager))
            continue
        given_up.add(step.unit)
        if step.role in (Role.COMMIT, Role.LONE):
            if sqlstate == UNKNOWN:
                moves.append(replace(move, is_optional="has committed" not in answer.message))
        elif has_probes:
            moves.append(replace(move, sent=ends_from, is_optional=True))
        if step.role is not Role.LONE:
            rollback = replace(step, sql="ROLLBACK", role=Role.ROLLBACK)
            moves.append(Move(rollback, ends_from, math.inf, is_eager=not has_probes))
    return moves


def _find_sqlstate(history: History, event: Event) -> str:
    """Return the code that an answer counts as.  Only a function's caller may be cut off."""
    own = (each for each in history.events if each.step.connection == event.step.connection)
    earlier = [each for each in own if each.sent <= event.sent]
    # libpq takes an error for a notice if it comes together with the answer before it.
    was_told = any(_LAST_WORDS in each.answer.notices for each in earlier[-2:])
    if event.answer.sqlstate == LOST and any(re.search(r"[\w#]\(", x.step.sql) for x in earlier):
        if was_told:
            # The proxy had hung up before this request, so it can't have committed.
            return RETRY
        if event.answer.was_pinned:
            return UNKNOWN
    return event.answer.sqlstate


def list_ready(moves: Sequence[Move], started: set[int], ended: set[int]) -> list[int]:
    """Return the moves that may start now."""
    open_moves = [at for at in range(len(moves)) if at not in ended]
    horizon = min((moves[at].answered for at in open_moves), default=math.inf)
    first = {moves[at].step.connection: at for at in reversed(open_moves)}
    return [at for at in sorted(first.values()) if at not in started and moves[at].sent < horizon]


def is_alike(history: History, told: Answer, plain: Answer) -> bool:
    """Compare two answers apart from their generated values.  A crash may lose notices."""
    if history.has_crash:
        told, plain = replace(told, notices=()), replace(plain, notices=())
    return _blank_values(told) == _blank_values(plain)


def _blank_values(answer: Answer) -> Answer:
    def blank(result: Result) -> Result:
        generated = [kind in (KEY, CLOCK) for _, kind in result.columns]
        rows = tuple(
            tuple("" if hides and cell else cell for hides, cell in zip(generated, row, strict=True))
            for row in result.rows
        )
        return replace(result, rows=rows)

    return replace(answer, results=tuple(map(blank, answer.results)))


@dataclass(frozen=True, slots=True)
class _Value:
    """A generated value, and its counterpart on the plain server."""

    source: str
    """The column of a sequence, or "clock"."""
    who: str
    """The label of the step that has drawn it."""
    told: float
    plain: float
    text: str


def compare_values(history: History, pairs: Sequence[tuple[Move, Answer]], stored: Answer) -> Fault | None:
    """Compare keys and times by equality and order, given that all answers are alike."""
    values = list(_pair_values(history.stored, stored))
    for move, plain in pairs:
        if move.expected is not None:
            # Any failover can give out a key again whose transaction did not commit.
            counts = not history.has_crash or history.is_committed(move.step.unit)
            found = _pair_values(move.expected, plain)
            values += [each for each in found if counts or each.source == "clock"]
    for one, other in permutations(values, 2):
        if one.source != other.source:
            continue
        what = "times" if one.source == "clock" else "keys"
        is_own = one.who[0] == other.who[0]
        if (one.told == other.told) != (one.plain == other.plain) and (is_own or what == "keys"):
            kind = f"equal {what} that must differ"
            if one.told != other.told:
                kind = f"different {what} that must be equal"
        elif one.plain < other.plain and one.told > other.told:
            if not is_own and _may_follow(history, one, other):
                continue
            kind = f"{what} in the wrong order"
        else:
            continue
        return Fault(kind, f"{one.who} has {one.text}, and {other.who} has {other.text}")
    return None


def _may_follow(history: History, one: _Value, other: _Value) -> bool:
    """Whether `one` can have been drawn after `other`, which belongs to another client.

    Requests that overlap draw in any order.
    """
    events = {each.step.label: each for each in history.events}
    start = events[other.who]
    if other.source == "clock":
        start = events[start.step.unit]
    return start.sent < events[one.who].answered


def _pair_values(told: Answer, plain: Answer) -> Iterator[_Value]:
    """A row with generated values has the column `who` first."""
    for ours, theirs in zip(told.results, plain.results, strict=True):
        for row, twin in zip(ours.rows, theirs.rows, strict=True):
            for (name, kind), cell, other in zip(ours.columns, row, twin, strict=True):
                if cell and other and kind == KEY:
                    yield _Value(name, str(row[0]), int(cell), int(other), cell)
                elif cell and other and kind == CLOCK:
                    first, second = (datetime.fromisoformat(x).timestamp() for x in (cell, other))
                    yield _Value("clock", str(row[0]), first, second, cell)


def format_history(history: History) -> list[str]:
    """Return a line for each request, and another where its answer came after later requests."""
    lines = [(history.crash, "--- the crash ---")] if history.has_crash else []
    moments = [history.crash, *(each.sent for each in history.events)]
    for event in history.events:
        step = event.step
        notes = " (2nd connection)" * step.is_aside + " (extended)" * step.is_extended
        request = f"{step.label:<4}{step.sql.replace('#', '')}{notes}"
        if any(event.sent < moment < event.answered for moment in moments):
            lines.append((event.sent, f"{request}  ..."))
            lines.append((event.answered, f"{step.label:<4}...  -> {event.answer}"))
        else:
            lines.append((event.sent, f"{request}  -> {event.answer}"))
    return [*(line for _, line in sorted(lines)), f"stored: {format_stored(history.stored)}"]


def format_stored(stored: Answer) -> str:
    return "; ".join(
        f"({', '.join(name for name, _ in each.columns)}) {_format_rows(each.rows)}"
        for each in stored.results
        if each.rows
    )


def _format_rows(rows: Sequence[Row]) -> str:
    return " ".join(f"[{', '.join(str(cell) for cell in row)}]" for row in rows)
