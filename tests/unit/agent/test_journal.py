"""The journal's writer: a failing disk blocks no decision, and dropped records are counted."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent.journal import FileJournal
from flightmode.agent.journal_file import JournalRecord
from flightmode.agent.journal_replay import read_journal_records
from flightmode.decide.next_decision import decide
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.store import codec
from tests.unit.views import view
from tests.wait import until_blocking


def write(journal: FileJournal, rule: str) -> None:
    """Write a record with this rule.  The journal keeps each record whose rule has changed."""
    journal.write(view(), replace(decide(view()), rule=rule), ())


def test_a_directory_that_cannot_be_made_is_tried_again_for_each_record(tmp_path: Path) -> None:
    in_the_way = tmp_path / "state"
    in_the_way.write_text("a file")
    journal = FileJournal(in_the_way / "of-ams")
    write(journal, "one")
    until_blocking(lambda: journal.dropped == 1, "the first record to be given up")
    in_the_way.unlink()
    write(journal, "two")
    until_blocking(lambda: journal.path.exists() and b"two" in journal.path.read_bytes(), "the second")
    assert journal.dropped == 1
    assert [each.decision.rule for each in journal.recent] == ["one", "two"]
    journal.close()


@pytest.mark.slow
def test_a_disk_that_stands_still_holds_up_neither_decisions_nor_the_end(tmp_path: Path) -> None:
    journal = FileJournal(tmp_path)
    # Opening a pipe that nobody reads blocks, like a dead disk.
    os.mkfifo(journal.path)
    for number in range(1200):
        write(journal, str(number))
    assert journal.dropped >= 190
    journal.close()
    # Move the pipe away first, or the writer could lose all waiting records to it.
    pipe = journal.path.rename(tmp_path / "pipe")
    reading = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    until_blocking(lambda: journal.path.is_file() and journal.path.stat().st_size > 0, "it to go on")
    os.close(reading)


def test_only_its_owner_reads_it(tmp_path: Path) -> None:
    journal = FileJournal(tmp_path)
    write(journal, "one")
    until_blocking(lambda: journal.path.exists() and journal.path.stat().st_size > 0, "the record")
    journal.path.rename(tmp_path / "journal.jsonl.2")
    write(journal, "two")
    until_blocking(journal.path.exists, "a new file")
    journal.close()
    assert {each.stat().st_mode & 0o777 for each in tmp_path.iterdir()} == {0o600}


def write_all(journal: FileJournal, wrote: list[JournalRecord]) -> None:
    """Wait until the last record is in the file: `close` alone gives up on a slow disk."""
    for record in wrote:
        journal.write(record.view, record.decision, ())
    last = f'"rule":"{wrote[-1].decision.rule}"'.encode()
    until_blocking(lambda: journal.path.exists() and last in journal.path.read_bytes(), "the last record")
    journal.close()


def test_a_restarted_agent_does_not_append_to_a_torn_line(tmp_path: Path) -> None:
    old, new = (JournalRecord(view(), replace(decide(view()), rule=rule), ()) for rule in ("old", "new"))
    journal = FileJournal(tmp_path)
    journal.path.write_bytes(codec.dump(old) + b'\n{"torn')
    write_all(journal, [new])
    assert list(read_journal_records(journal.path)) == [(1, old), (3, new)]


@pytest.mark.slow
def test_where_300_timelines_began_is_told_once_in_each_file(tmp_path: Path) -> None:
    """Otherwise each line would hold the timeline history several times, and little else."""
    history = TimelineHistory(301, tuple(TimelineSwitch(each, Lsn(each << 24)) for each in range(1, 301)))
    now = view()
    seen = replace(now, server=replace(now.server, history=history))
    wrote = [JournalRecord(seen, replace(decide(seen), rule=str(number)), ()) for number in range(20)]
    first = FileJournal(tmp_path)
    write_all(first, wrote[:10])
    write_all(FileJournal(tmp_path), wrote[10:])
    plain = len(codec.dump(JournalRecord(now, decide(now), ())))
    of_history = len(codec.dump(wrote[0])) - plain
    assert first.path.stat().st_size < 20 * plain + 3 * of_history, "once for each of two writers"
    assert [record for _, record in read_journal_records(first.path)] == wrote
    with first.path.open("ab") as file:
        file.write(codec.dump(wrote[0]) + b"\n")
    assert [record for _, record in read_journal_records(first.path)] == [*wrote, wrote[0]], "an older version"


def test_a_line_whose_history_was_lost_with_the_power_is_left_out(tmp_path: Path) -> None:
    history = TimelineHistory(9, tuple(TimelineSwitch(each, Lsn(each << 24)) for each in range(1, 9)))
    now = view()
    seen = replace(now, server=replace(now.server, history=history))
    journal = FileJournal(tmp_path)
    other = JournalRecord(view(), replace(decide(view()), rule="of another history"), ())
    write_all(journal, [JournalRecord(seen, decide(seen), ()), other])
    told, *rest = journal.path.read_bytes().splitlines(keepends=True)
    journal.path.write_bytes(b"\0" * len(told) + b"\n" + b"".join(rest))
    assert [record.decision.rule for _, record in read_journal_records(journal.path)] == ["of another history"]
