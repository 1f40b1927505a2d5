"""Decide again over a journal, with today's code, and compare."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from flightmode.agent.abridged import Abridged
from flightmode.agent.journal import Record
from flightmode.decide import decide
from flightmode.model.action import Action, FencePostgres, FinishRequest, Publish
from flightmode.model.decision import Decision
from flightmode.store import codec

_CODE = re.compile(r"FM\d{3}")


@dataclass(frozen=True, slots=True)
class Replayed:
    """One record, and what would be decided now."""

    line: int
    record: Record
    now: Decision

    @property
    def same(self) -> bool:
        """Whether today's code would do the same (the words may differ)."""
        then, now = self.record.decision, self.now
        done = [_wordless(each) for each in then.actions]
        would = [_wordless(each) for each in now.actions]
        if self._rewords_its_problem() and not any(isinstance(each, Publish) for each in done):
            would = [each for each in would if not isinstance(each, Publish)]
        return (then.rule, done) == (now.rule, would)

    def _rewords_its_problem(self) -> bool:
        """Then the old text in etcd looks outdated, and today's code would replace it at once."""
        then, now = self.record.decision.problem, self.now.problem
        return then != now and _code(then) == _code(now)


def _wordless(action: Action) -> Action:
    """The action without its texts for people, which any release may reword."""
    match action:
        case FinishRequest() | FencePostgres():
            return replace(action, why="")
        case Publish(member=member):
            warnings = tuple(_code(each) or "" for each in member.warnings)
            return Publish(replace(member, problem=_code(member.problem), warnings=warnings))
        case _:
            return action


def _code(text: str | None) -> str | None:
    """The error code at the start of a problem or a warning; empty if it has none."""
    if text is None:
        return None
    found = _CODE.match(text)
    return found[0] if found else ""


def records(path: Path) -> Iterator[tuple[int, Record]]:
    """Line number and record, of each whole line.

    Left out are a torn last line, and what a power loss has made of lines that were not synced:
    the journal is for people, and nobody waits for the disk on its behalf.  Raises
    RecordUnreadable for a line of something else, and for a file with nothing but such damage.
    """
    damaged, whole, abridged = b"", False, Abridged()
    with path.open("rb") as file:
        for number, line in enumerate(file, start=1):
            if not line.endswith(b"\n"):
                continue
            data = _json(line)
            if data is None:
                damaged = damaged or line
                continue
            whole = True
            record = abridged.read(Record, data)
            if record is not None:
                yield number, record
    if damaged and not whole:
        codec.load(Record, damaged)


def _json(line: bytes) -> object:
    """None: it is none."""
    try:
        return json.loads(line) or {}
    except ValueError:
        return None


def replay(path: Path) -> Iterator[Replayed]:
    """Every record of the journal, decided again."""
    for number, record in records(path):
        yield Replayed(number, record, decide(record.view))
