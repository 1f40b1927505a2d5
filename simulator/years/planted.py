"""Bugs that are planted in the shipped rules.  Each name begins with the case that must reveal it."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from simulator.mutants import plant
from simulator.planted import Mutant


def _bug(name: str, rule: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, ((path, old, new),), (rule,))


_BACKUPS, _DISKS, _ESCALATION = "health/backup_checks.py", "health/disk_checks.py", "alerts/rules/escalation.py"
MUTANTS: Final = (
    _bug("endless-rehearsal: its schedule stops no flight", "Y2", _BACKUPS, "every_s + DAY_S", "1e9"),
    _bug(
        "day-825: certificates end after 825 days",
        "Y6",
        "pki/authority.py",
        "CA_DAYS: Final = 3653",
        "CA_DAYS: Final = 825",
    ),
    _bug("no-backups: a warning never becomes an alarm", "Y1", _ESCALATION, "    if signal.chosen:", "    if True:"),
    _bug(
        "hung-backup: work without progress goes on",
        "Y6",
        "process/progress.py",
        "STALL_S: Final = 1800.0",
        "STALL_S: Final = 1e9",
    ),
    _bug(
        "failing-backups: only the WAL is judged",
        "Y2",
        _BACKUPS,
        "    yield _judge_backup_age(found,",
        '    yield _judge_backup_age({**found, "backups": (), "problem": None},',
    ),
    _bug(
        "slow-archive: WAL is late after ten minutes",
        "Y3",
        "health/reported_facts.py",
        " + 3 * self.archive_every_s",
        "",
    ),
    _bug(
        "domain: its date matters only to a flight",
        "Y1",
        "health/expiry_checks.py",
        "_DOMAIN_NOTICE_S if each.is_own else None",
        "None",
    ),
    _bug(
        "growing-data: the room for a restore is not judged",
        "Y1",
        "health/judge_reports.py",
        "disk_checks.check_restore_room",
        "lambda _: ()",
    ),
    _bug(
        "tight-rehearsal: its copy fills the disk", "Y4", "model/postgres/old_data.py", "DISK_ALARM_FREE + 0.02", "0.03"
    ),
    _bug("password: its last day is urgent", "Y4", _ESCALATION, "0.0 if has_rung else _WEEK_S", "_WEEK_S"),
    _bug("growing-files: only the backups show growth", "Y1", _DISKS, "_median_growth(lows)", "0.0"),
    _bug(
        "endless-backup: an overdue backup stops no flight",
        "Y2",
        _BACKUPS,
        "pace.every_hours * HOUR_S + DAY_S",
        "allowed_s",
    ),
    _bug(
        "domain: slow alarms ring from midnight on",
        "Y4",
        _ESCALATION,
        "_MORNING_HOUR: Final = 9",
        "_MORNING_HOUR: Final = 0",
    ),
    _bug(
        "no-backups: an acknowledgement lasts for ever",
        "Y5",
        _ESCALATION,
        "acknowledged_wall_s >= lasts_s",
        "acknowledged_wall_s >= 1e9",
    ),
    _bug(
        "slow-archive: no backup expires", "Y6", "backups/rules/retention.py", " if label != rehearsed)", " if False)"
    ),
    _bug(
        "slow-archive: the renewal comes too late",
        "Y6",
        "parts/entry/certificates/rules/renewal.py",
        "life_s * 2 / 3",
        "life_s * 2",
    ),
)


def is_found(mutant: Mutant) -> bool:
    """Run its case on a copy of the code with this bug."""
    argv = [sys.executable, "-m", "simulator.years", "--cases", mutant.name.partition(":")[0]]
    with tempfile.TemporaryDirectory(prefix="mutant-") as place:
        plant(mutant, Path(place))
        done = subprocess.run(argv, cwd=place, env=dict(os.environ, PYTHONPATH=place), capture_output=True, text=True)
    found = next((each for each in done.stdout.splitlines() if f"VIOLATED {mutant.breaks[0]}:" in each), None)
    print(f"{mutant.name:56} {found or f'SURVIVED {done.stderr[-1000:]}'}", flush=True)
    return found is not None
