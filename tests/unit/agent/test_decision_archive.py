"""A failover can be shown and replayed long after the journal has lost it."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent import decision_archive, journal
from flightmode.agent.decision_archive import ChangeSelector, DecisionArchive, list_archive_files
from flightmode.agent.journal_file import JournalRecord
from flightmode.agent.journal_replay import read_journal_records
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import Promote
from flightmode.operations.decision_history import find_replay_differences, read_local_decisions
from tests.unit.views import STATE, store, view
from tests.wait import until_blocking

VIEW = view()
SERVES = decide(VIEW)


def quiet(at_s: float) -> JournalRecord:
    return JournalRecord(replace(VIEW, now_s=VIEW.now_s + at_s, wall_s=at_s), SERVES, ())


def promotion(at_s: float, term: int = 5, error: str | None = None) -> JournalRecord:
    seen = replace(quiet(at_s).view, store=store(state=replace(STATE, term=term)))
    return JournalRecord(seen, replace(SERVES, rule="promote", actions=(Promote(term),)), (error,))


def select_times(*records: JournalRecord) -> list[float]:
    selector = ChangeSelector()
    return [kept.view.wall_s for record in records for kept in selector.select(record)]


def is_last_line_at(path: Path, at_s: int) -> bool:
    try:
        return f'"wall_s":{at_s}'.encode() in path.read_bytes()
    except FileNotFoundError:
        return False


def test_a_start_and_a_change_are_kept_with_their_surroundings() -> None:
    records = [promotion(at_s) if at_s == 50 else quiet(at_s) for at_s in range(100)]
    assert select_times(*records) == [0, 1, 2, 3, *range(47, 55)]


def test_an_action_is_kept_although_the_rule_and_the_term_stay() -> None:
    acts = replace(quiet(50), decision=replace(SERVES, actions=(Promote(STATE.term),)), errors=(None,))
    assert 50 in select_times(*map(quiet, range(50)), acts)


@pytest.mark.slow
def test_a_night_of_retries_costs_little_and_hides_no_other_failover() -> None:
    retries = [promotion(at_s, error="FM200: no") for at_s in range(0, 8 * 3600, 10)]
    times = select_times(*retries, promotion(8 * 3600, term=6, error="FM200: no"))
    assert len(times) <= 9 * 16 + 4
    assert (times[0], times[-1]) == (0, 8 * 3600)


def test_why_shows_a_failover_that_the_journal_has_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "_FILE_BYTES", 1)
    monkeypatch.setattr(decision_archive, "_FILE_BYTES", 30_000)
    writer = journal.FileJournal(tmp_path)
    for at_s in range(0, 400, 10):
        record = promotion(at_s) if at_s == 100 else quiet(at_s)
        writer.write(record.view, record.decision, ())
    until_blocking(lambda: is_last_line_at(writer.path, 390), "the last record")
    writer.close()
    assert not any(b'"promote"' in path.read_bytes() for path in tmp_path.glob("journal*"))
    decisions, failures = read_local_decisions(writer.path, "ams", 20, every=False)
    assert [decision["wall_s"] for decision in decisions if decision["rule"] == "promote"] == [100]
    assert failures == []
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}

    oldest = list_archive_files(tmp_path)[0]
    assert find_replay_differences(oldest)[0] > 0
    oldest.write_bytes(oldest.read_bytes()[:100])
    decisions, (failure,) = read_local_decisions(writer.path, "ams", 20, every=False)
    assert f"{oldest} is damaged" in failure.message
    assert "promote" in [decision["rule"] for decision in decisions]


@pytest.mark.slow
def test_the_oldest_changes_go_first_also_across_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decision_archive, "_FILE_BYTES", 30_000)
    monkeypatch.setattr(decision_archive, "_COMPRESSED_BYTES", 10_000)
    records = [promotion(term, term) for term in range(1, 61)]
    for record in records:
        DecisionArchive(tmp_path).offer(record)
    assert sum(path.stat().st_size for path in tmp_path.glob("*.gz")) <= 10_000
    kept = [record for path in list_archive_files(tmp_path) for _, record in read_journal_records(path)]
    assert 5 < len(kept) < 60
    assert kept == records[-len(kept) :]
