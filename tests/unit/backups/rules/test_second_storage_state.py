"""What people see of the second storage, and when it may become the first."""

from pathlib import Path
from typing import Any

import pytest

from flightmode.backups.rules.second_storage import (
    check_storage_change,
    describe_second_shortfall,
    is_working_second_storage,
)
from flightmode.config.backup import BackupStorageKind
from flightmode.errors import RequestWrong
from flightmode.health.backup_checks import check_rehearsals, check_second_storage
from flightmode.health.preflight import show_finding
from flightmode.health.reported_facts import ReportedFacts
from flightmode.operations.checks.storage_change import check_keys_exchanged
from flightmode.provision.desired.desired_state import ETC, DesiredFile, Ownership
from flightmode.provision.step import HostPlan, ProvisionStep

NOW = 100_000.0


def answer(**changed: object) -> dict[str, Any]:
    times = dict.fromkeys(("heard_wall_s", "newest_wall_s", "complete_wall_s", "rehearsed_wall_s"), NOW - 5)
    second = {"place": "new", "backup_wall_s": 50.0, "problem": None, "rehearsal_problem": None, **times}
    first = {"wall_s": NOW, "newest_wall_s": NOW, "place": "old", "spans": [{}], "backups": [{"ended_wall_s": 50.0}]}
    return {**first, "second": second | changed}


@pytest.mark.parametrize(
    "lack",
    [
        {"complete_wall_s": None},
        {"backup_wall_s": 40.0},
        {"newest_wall_s": NOW - 700},
        {"heard_wall_s": NOW - 700},
        {"problem": "full"},
    ],
)
def test_a_swap_must_wait_for_the_history_unless_the_first_storage_fails(lack: dict[str, object]) -> None:
    found = answer(**lack)
    with pytest.raises(RequestWrong, match="can't become the first yet"):
        check_storage_change(found, "new")
    assert check_storage_change(found, "old") is None
    assert "may lack some history" in str(check_storage_change(found | {"hindrance": "locked"}, "new"))


def test_only_a_complete_second_storage_becomes_the_first_without_a_word() -> None:
    assert describe_second_shortfall(answer()) is None
    assert check_storage_change(answer(), "new") is None
    assert "not copied there" in str(check_storage_change(answer(), "third"))
    assert check_storage_change({"spans": [{}]}, "new") is None, "an older release names no place"


@pytest.mark.parametrize(
    ("changed", "verdicts"),
    [
        ({}, [True, True]),
        ({"newest_wall_s": NOW - 300}, [False, True]),
        ({"problem": "full"}, [False, True]),
        ({"complete_wall_s": None}, [False]),
        ({"rehearsed_wall_s": None}, [True, False]),
        ({"rehearsal_problem": "damaged"}, [True, False]),
    ],
)
def test_preflight_needs_a_fresh_and_rehearsed_second_storage(changed: dict[str, object], verdicts: list[bool]) -> None:
    facts = ReportedFacts(wall_s=NOW, backups=answer(**changed))
    _, *rehearsal = check_rehearsals(facts)
    assert [show_finding("", each).go for each in (*check_second_storage(facts), *rehearsal)] == verdicts


def test_a_second_storage_without_a_report_is_a_no_go() -> None:
    assert [
        show_finding("", each).go
        for each in check_second_storage(ReportedFacts(wall_s=NOW, backups={}, expects_second_storage=True))
    ] == [False]
    assert not list(check_second_storage(ReportedFacts(wall_s=NOW, backups={}, expects_second_storage=False)))


def test_a_swap_of_the_tables_without_the_key_files_is_refused(tmp_path: Path) -> None:
    def check(*written: str) -> None:
        files = tuple(DesiredFile(f"{ETC}/{each}", b"", Ownership(0o600, "root:root")) for each in written)
        plan = HostPlan("ams", (), (ProvisionStep("write", files=files),), has_database=True)
        check_keys_exchanged(tmp_path, BackupStorageKind.S3, [plan])

    for name in ("key-id", "key", "second-key-id", "second-key"):
        (tmp_path / f"backup-{name}").write_text(name)
    with pytest.raises(RequestWrong, match="backup-key-id is still the old"):
        check("flightmode.toml")
    with pytest.raises(RequestWrong, match="backup-key is still the old"):
        check("flightmode.toml", "secrets/backup-key-id")
    check("flightmode.toml", "secrets/backup-key-id", "secrets/backup-key")
    check()
    for name in ("key-id", "key"):
        (tmp_path / f"backup-second-{name}").write_text(f"{name}\n")
    check("flightmode.toml")


def test_the_key_files_are_only_judged_while_the_second_key_works() -> None:
    assert is_working_second_storage(answer(), "new")
    assert not is_working_second_storage(answer(), "old")
    assert is_working_second_storage(answer(problem="any words", takes_wal=True), "new")
    assert not is_working_second_storage(answer(problem="access denied", takes_wal=False), "new")
