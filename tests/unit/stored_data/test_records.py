"""Each record that an earlier commit has stored in etcd or in a file is read with all its fields."""

import json
from pathlib import Path

import pytest

from flightmode.agent.decision_archive import list_archive_files
from flightmode.agent.journal_replay import read_journal_records
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.store import codec
from tests.stored_data.compare import STORED, list_lost_fields, read_json
from tests.stored_data.stored_types import STORED_TYPES

FIXTURES = sorted(STORED.glob("*/records.json.xz"))
RETIRED_ACTIONS = {"MarkAhead", "MatchWal"}
SNAPSHOT_FIELDS = {
    "ClusterState.ahead",
    "ClusterState.unmatched_timeline",
    "MemberRecord.ahead_until",
}
"""With these, releases before 0.3.0 watched for a machine that resumes with old memory.  The mark on its data stays."""
SNAPSHOT_FIELDS_IN_JOURNALS = {
    *("ahead", "ahead_until", "is_mark_unread", "last_as_primary", "match", "padded_until", "reserved_before"),
    *("standbys_ahead", "unmatched", "unmatched_timeline", "was_set_back"),
}
UNSIGNED_FIELD = "accepts_unsigned"
"""A node said of itself that it obeyed unsigned orders.  No node does that now."""
DISPUTE_FIELDS = {"DeployRecord.confirmed", "DeployRecord.is_unconfirmed"}
"""`load_copy` reads these itself: see test_files.py."""

for_each_commit = pytest.mark.parametrize("fixture", FIXTURES, ids=lambda path: path.parent.name)


@for_each_commit
def test_no_field_of_a_record_is_lost(fixture: Path) -> None:
    samples = read_json(fixture)
    del samples["JournalRecord"]
    lost = {
        f"{name}.{field}"
        for name, records in samples.items()
        for record in records
        for field in list_lost_fields(json.loads(record), codec.load(STORED_TYPES[name], record))
    }
    assert lost <= {*SNAPSHOT_FIELDS, *DISPUTE_FIELDS, f"MemberRecord.secrets.{UNSIGNED_FIELD}"}


@pytest.mark.slow_but_first
@for_each_commit
def test_a_journal_with_every_action_is_read(fixture: Path, tmp_path: Path) -> None:
    lines = read_json(fixture)["JournalRecord"]
    journal = tmp_path / "journal.jsonl"
    journal.write_text("".join(f"{line}\n" for line in lines))
    written = dict(enumerate(map(json.loads, lines), start=1))
    read = dict(read_journal_records(journal))
    skipped = {written[number]["decision"]["actions"][0]["_type"] for number in written.keys() - read.keys()}
    assert skipped <= RETIRED_ACTIONS
    lost = {field for number, record in read.items() for field in list_lost_fields(written[number], record)}
    assert {field.rpartition(".")[2] for field in lost} <= {*SNAPSHOT_FIELDS_IN_JOURNALS, UNSIGNED_FIELD}


def test_the_archive_of_decisions_is_read_in_order() -> None:
    written = read_json(STORED / "e27ea9df2/decisions.json.xz")
    files = list_archive_files(STORED / "e27ea9df2/decisions")
    read = [record for path in files for _, record in read_journal_records(path)]
    assert (len(files), len(read)) == (2, 4)
    for before, record in zip(written, read, strict=True):
        assert {field.rpartition(".")[2] for field in list_lost_fields(before, record)} <= {UNSIGNED_FIELD}


def test_the_cause_of_a_term_is_read_from_its_sentence() -> None:
    states = read_json(STORED / "49d32193/terms.json")
    causes = [codec.load(ClusterState, state).term_cause.kind for state in states.values()]
    assert causes == ["switchover", "handover", "host-lost", "lease-expired", "returned", "forced"]
