"""When a backup is made, and which moments can be restored."""

from dataclasses import replace

from flightmode.backup.due import Plan, due
from flightmode.backup.restorable import Sample, Span, fitting, newest, on_timeline, spans
from flightmode.model.archive import Backup, BackupKind, Gap, WalReport
from flightmode.model.lsn import Lsn
from flightmode.model.timeline import History, Switch

HOUR = 3600.0
PLAN = Plan(7 * 24 * HOUR, 24 * HOUR, 4)


def backup(at_s: float, start: int, kind: BackupKind = BackupKind.FULL) -> Backup:
    return Backup(f"{at_s}", kind, at_s, at_s + 10, Lsn(start), Lsn(start + 5), 1, 1)


FIRST = backup(1000, 100)


def test_the_first_one_is_due_at_once_and_full() -> None:
    assert due(PLAN, (), (), 0) is BackupKind.FULL


def test_a_day_later_one_with_what_has_changed_and_a_week_later_a_full_one() -> None:
    assert due(PLAN, (FIRST,), (), 1000 + 23 * HOUR) is None
    assert due(PLAN, (FIRST,), (), 1000 + 24 * HOUR) is BackupKind.INCREMENTAL
    assert due(PLAN, (FIRST,), (), 1000 + 7 * 24 * HOUR) is BackupKind.FULL


def test_lost_wal_asks_for_a_full_one_until_there_is_one_after_it() -> None:
    gap = Gap(Lsn(200), Lsn(300), 2000)
    assert due(PLAN, (FIRST,), (gap,), 1001) is BackupKind.FULL
    assert due(PLAN, (FIRST, backup(3000, 300)), (gap,), 3001) is None


def test_the_newest_moment_is_the_last_whose_changes_are_all_stored() -> None:
    samples = [Sample(2000, Lsn(150)), Sample(2060, Lsn(250)), Sample(2120, Lsn(350))]
    assert newest(samples, Lsn(300), (), (FIRST,), None) == 2060
    assert newest(samples, Lsn(300), (), (), None) is None
    assert newest([], Lsn(300), (), (FIRST,), 1999) == 1999


def test_behind_a_gap_nothing_can_be_restored_before_the_next_backup() -> None:
    gap = Gap(Lsn(200), Lsn(300), 2000)
    samples = [Sample(2500, Lsn(400))]
    assert newest(samples, Lsn(500), (gap,), (FIRST,), 2000) == 2000
    later = backup(3000, 300)
    assert newest(samples, Lsn(500), (gap,), (FIRST, later), 2000) == 3010
    stored = WalReport("ams", 3500, "1", Lsn(500), 3400, (gap,))
    assert spans((FIRST,), stored) == (Span(1010, 2000),)
    assert spans((FIRST, later), stored) == (Span(1010, 2000), Span(3010, 3400))


def test_a_restore_begins_with_the_last_backup_before_the_moment() -> None:
    later = backup(3000, 300)
    assert fitting((FIRST, later), 3005) == FIRST
    assert fitting((FIRST, later), 3011) == later
    assert fitting((FIRST, later), 1005) is None


def test_backups_of_what_a_cluster_has_gone_back_from_lead_nowhere() -> None:
    """Timeline 2 forks at LSN 200.  Timeline 1 has one backup before the fork and one after."""
    history = History(2, (Switch(1, Lsn(200)),))
    later, new = backup(3000, 300), replace(backup(4000, 250), timeline=2)
    assert on_timeline(history, (FIRST, later, new)) == (FIRST, new)
