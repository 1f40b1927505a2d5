"""Replays a journal through the current decision code, and compares the decisions."""

import gzip
import json
import re
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from flightmode.agent.journal_deduplication import HistoryDeduplicator
from flightmode.agent.journal_file import JournalRecord
from flightmode.errors import RecordUnreadable
from flightmode.model.cluster.action import Action, FencePostgres, FinishRequest, Publish, SwapState
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import MemberRecord
from flightmode.store import codec

_CODE = re.compile(r"FM\d{3}")
_RETIRED_ACTION = re.compile(rb'"_type":"(MarkAhead|MatchWal)"')
"""Only 29227828 and older releases took these actions."""


@dataclass(frozen=True, slots=True)
class ReplayedDecision:
    """A journal record, and the decision that the current code makes from its view."""

    line: int
    record: JournalRecord
    now: Decision

    @property
    def is_unchanged(self) -> bool:
        """Whether the current code picks the same rule and actions.  Messages may differ."""
        then, now = self.record.decision, self.now
        would = now.actions
        if not any(isinstance(each, Publish) for each in then.actions):
            would = tuple(each for each in would if not self._is_only_reworded(each))
        did = [_strip_messages(each) for each in then.actions]
        return (then.rule, did) == (now.rule, [_strip_messages(each) for each in would])

    def _is_only_reworded(self, action: Action) -> bool:
        """Whether the action publishes this node's problem and warnings again, in new words.

        An older release may have stored the same error codes in etcd with other messages.
        """
        view = self.record.view
        old = view.store.find_member(view.me.name)
        if old is None or not isinstance(action, Publish):
            return False
        new = action.member
        differs = (old.problem, old.warnings) != (new.problem, new.warnings)
        return differs and _member_error_codes(old) == _member_error_codes(new)


def _strip_messages(action: Action) -> Action:
    """Return the action without its messages, which any release may reword."""
    match action:
        case FinishRequest() | FencePostgres():
            return replace(action, why="")
        case SwapState(state=state):
            return replace(action, state=replace(state, stops=()))
        case Publish(member=member):
            problem, warnings = _member_error_codes(member)
            return Publish(replace(member, problem=problem, warnings=warnings))
        case _:
            return action


def _member_error_codes(member: MemberRecord) -> tuple[str | None, tuple[str, ...]]:
    """Return the error codes of the member's problem and warnings."""
    problem = None if member.problem is None else _extract_error_code(member.problem)
    return problem, tuple(_extract_error_code(each) for each in member.warnings)


def _extract_error_code(text: str) -> str:
    found = _CODE.match(text)
    return found[0] if found else ""


def read_journal_records(path: Path, corrupt_lines: list[int] | None = None) -> Iterator[tuple[int, JournalRecord]]:
    """Yield the line number and the record of each intact line.

    A partial last line is skipped, and so are lines that a power loss has corrupted.  The journal
    is only for diagnosis, so it is never fsynced.  A line with a retired action is skipped too.
    Raises RecordUnreadable if a line is JSON but not a record, or if the file has only corrupt lines.
    A file whose name ends with `.gz` is decompressed.  The numbers of corrupt lines are added to `corrupt_lines`.
    """
    damaged, whole, abridged = b"", False, HistoryDeduplicator()
    for number, line in enumerate(_read_lines(path), start=1):
        if not line.endswith(b"\n"):
            continue
        data = _parse_json_line(line)
        if data is None:
            damaged = damaged or line
            if corrupt_lines is not None:
                corrupt_lines.append(number)
            continue
        whole = True
        record = None if _RETIRED_ACTION.search(line) else abridged.decode_record(JournalRecord, data)
        if record is not None:
            yield number, record
    if damaged and not whole:
        codec.load(JournalRecord, damaged)


def _read_lines(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        try:
            yield from gzip.GzipFile(fileobj=file) if path.suffix == ".gz" else file
        except (gzip.BadGzipFile, EOFError, zlib.error) as failure:
            raise RecordUnreadable(f"{path} is damaged: {failure}") from None


def _parse_json_line(line: bytes) -> object:
    """Parse a line as JSON.  Returns None if it is not valid JSON."""
    try:
        return json.loads(line) or {}
    except ValueError:
        return None


def replay_journal(path: Path) -> Iterator[ReplayedDecision]:
    """Yield each record of the journal with the decision that the current code makes."""
    # Imported here, because the API only reads the records.
    from flightmode.decide.next_decision import decide

    for number, record in read_journal_records(path):
        yield ReplayedDecision(number, record, decide(record.view))
