"""Chooses the slice of the longer tiers that CI runs for a commit.

The choice depends only on the commit and on the recorded durations, so anybody can repeat it.
"""

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from tests.tiers.marks import file_of

BUDGET_S = 480
"""For the whole slice. The first file of the rotation runs even if it takes longer."""
CHANGED_BUDGET_S = 240
UNMEASURED_S = 180
VARIABLE = "FLIGHTMODE_SLICE"
"""Holds the slice's number, from which the simulator's tests choose seeds and planted bugs."""

_IN = "tests/integration/"
TESTS_FOR: Mapping[tuple[str, ...], tuple[str, ...]] = {
    ("flightmode/decide/", "flightmode/agent/", "flightmode/heartbeat/", "rust/fence/"): (
        f"{_IN}test_rehearsals.py",
        f"{_IN}test_bad_days.py",
    ),
    ("flightmode/witness_wal/", "rust/wal/"): (f"{_IN}test_wal_program.py",),
    ("flightmode/store/",): (
        f"{_IN}test_etcd_faults.py",
        f"{_IN}test_conformance_etcd.py",
        f"{_IN}test_etcd_upkeep.py",
    ),
    ("flightmode/postgres/",): (
        f"{_IN}test_conformance_postgres.py",
        f"{_IN}test_postgres_replication.py",
        f"{_IN}test_adopt.py",
    ),
    ("flightmode/backup/", "flightmode/repository/", "flightmode/steward/backups/"): (
        f"{_IN}test_backups.py",
        "tests/contract/test_repository.py",
    ),
    ("flightmode/operations/backups/",): (f"{_IN}test_restore.py", f"{_IN}test_staging.py"),
    ("flightmode/postgres/restore/tables/",): (f"{_IN}test_restore_tables.py",),
    (
        "flightmode/parts/imports/postgres/",
        "flightmode/parts/exports/",
        "flightmode/parts/undo/repair/",
        "flightmode/postgres/restore/",
        "flightmode/postgres/major_upgrade/",
        "bench/databases/schemas.py",
    ): (f"{_IN}test_generated_schemas.py",),
    ("flightmode/alert/", "flightmode/notify/", "flightmode/health/"): (
        f"{_IN}test_alerts.py",
        f"{_IN}test_flight.py",
    ),
    ("flightmode/proxy/", "rust/proxy/", "rust/pooler/", "rust/wire/"): (
        f"{_IN}proxy/test_drivers.py",
        f"{_IN}proxy/test_shipped.py",
        f"{_IN}proxy/test_limits.py",
        f"{_IN}proxy/test_listen.py",
        f"{_IN}proxy/test_tools.py",
    ),
    ("flightmode/postgres/proxy_library/",): (f"{_IN}test_proxy_library_install.py",),
    ("flightmode/provision/",): ("tests/hosts/test_three_servers.py",),
    (
        "flightmode/parts/entry/rules/",
        "flightmode/parts/entry/controller/",
        "flightmode/parts/entry/steward/",
    ): (f"{_IN}test_entry_bench.py",),
    ("flightmode/operations/rollout/", "flightmode/operations/upgrade_release_or_os.py"): (
        "tests/hosts/test_upgrade.py",
    ),
    ("flightmode/operations/nodes/",): ("tests/hosts/test_move.py",),
    ("setup.py", "MANIFEST.in", "flightmode/provision/release/"): (
        "tests/contract/test_install.py",
        "tests/unit/provision/release/test_install.py",
        "tests/unit/provision/release/test_dependencies.py",
    ),
    ("flightmode/parts/drills/rules/", "flightmode/parts/drills/fault/"): (f"{_IN}test_drills.py",),
    ("flightmode/parts/history/recorder/", "flightmode/parts/history/rules/"): (f"{_IN}test_incident.py",),
    ("client/",): (f"{_IN}client/test_behind_the_proxy.py", f"{_IN}client/test_wheel.py"),
    ("bench/",): (f"{_IN}proxy/test_bench.py",),
}
"""The import graph can't tell this, because these tests reach the code through a subprocess."""


@dataclass(frozen=True, slots=True)
class Slice:
    """The test files and single stories of one run."""

    rotation: tuple[str, ...]
    for_changes: tuple[str, ...]
    left_out: tuple[str, ...]
    """Files that test a change, and did not fit."""


def choose(number: int, changed: Iterable[str], seconds: Mapping[str, int]) -> Slice:
    """Choose among the files and stories of `seconds`. `number` says where the rotation begins."""
    files = sorted(seconds)
    start = number % len(files)
    first, *following = files[start:] + files[:start]
    left_s = BUDGET_S - seconds[first]
    wanted = [unit for file in _tests_for(changed) for unit in following if file_of(unit) == file]
    for_changes = _fit(wanted, seconds, min(left_s, CHANGED_BUDGET_S))
    left_s -= sum(seconds[file] for file in for_changes)
    rotation = _fit([file for file in following if file not in for_changes], seconds, left_s)
    left_out = (file for file in wanted if file not in (*for_changes, *rotation))
    return Slice((first, *rotation), for_changes, tuple(left_out))


def number() -> int:
    """Return the number of the slice that is running, or 0 outside of one."""
    return int(os.environ.get(VARIABLE, "0"))


def _tests_for(changed: Iterable[str]) -> list[str]:
    """A changed file itself, in case it is a test, and the tests that the table names for it."""
    found = []
    for path in changed:
        found.append(path)
        for prefixes, tests in TESTS_FOR.items():
            found += tests if path.startswith(prefixes) else ()
    return list(dict.fromkeys(found))


def _fit(files: Iterable[str], seconds: Mapping[str, int], budget_s: int) -> tuple[str, ...]:
    taken = []
    for file in files:
        if seconds[file] <= budget_s:
            taken.append(file)
            budget_s -= seconds[file]
    return tuple(taken)
