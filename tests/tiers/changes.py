"""Finds the tests for changed files, and chooses those that fit into the time of CI.

A package is the folder of a file. A change also affects the packages that use it, but those would be nearly all.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from posixpath import basename, dirname

from tests.tiers.checkout import git
from tests.tiers.marks import SIMULATION, file_of

BUDGET_S = 240
"""For the tests of recent changes in a slice, in recorded seconds. A slow machine takes twice as long."""
_PRODUCT = "flightmode/"
_IMPORT = re.compile(r"^ *(?:from ([\w.]+) import (\([^)]*|.*)|import ([\w.]+))", re.MULTILINE)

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
    ("flightmode/health/",): (f"{_IN}alerts/",),
    ("rust/proxy/", "rust/pooler/", "rust/wire/", "rust/cgroups/"): (f"{_IN}proxy/",),
    ("rust/scheduler/",): (f"{_IN}test_entry_scheduler.py", f"{_IN}test_entry_overload.py"),
    ("flightmode/postgres/proxy_library/",): (f"{_IN}test_proxy_library_install.py", f"{_IN}proxy/replay/"),
    ("flightmode/provision/",): ("tests/hosts/test_three_servers.py",),
    (
        "flightmode/parts/entry/state/",
        "flightmode/parts/entry/dns/",
        "flightmode/parts/entry/certificates/",
        "flightmode/parts/entry/floating/",
        "flightmode/parts/entry/haproxy/",
        "flightmode/parts/entry/drain/",
        "flightmode/parts/entry/checks/rules/",
    ): (f"{_IN}test_entry_bench.py",),
    ("flightmode/operations/rollout/", "flightmode/operations/upgrade_release_or_os.py"): (
        "tests/hosts/test_upgrade.py",
    ),
    ("flightmode/operations/nodes/",): ("tests/hosts/test_move.py",),
    ("pyproject.toml",): ("tests/contract/test_laptop_wheels.py",),
    ("setup.py", "MANIFEST.in", "flightmode/provision/release/"): (
        "tests/contract/test_install.py",
        "tests/unit/provision/release/test_install.py",
        "tests/unit/provision/release/test_dependencies.py",
    ),
    ("flightmode/parts/drills/rules/", "flightmode/parts/drills/fault/"): (f"{_IN}test_drills.py",),
    ("flightmode/parts/history/recorder/", "flightmode/parts/history/rules/"): (f"{_IN}test_incident.py",),
    ("flightmode/decide/", "flightmode/agent/", "flightmode/store/", "flightmode/model/cluster/", "simulator/"): (
        SIMULATION,
    ),
    ("flightmode/parts/app/", "examples/"): (f"{_IN}test_deploy.py", "tests/hosts/test_four_commands.py"),
    ("flightmode/parts/cache/", "rust/cache/"): (f"{_IN}test_cache.py",),
    ("flightmode/parts/dashboard/",): (f"{_IN}test_dashboard.py",),
    ("flightmode/parts/staging/",): (f"{_IN}test_staging.py",),
    ("flightmode/daemon/", "flightmode/cli/", "flightmode/api/"): (f"{_IN}test_cli_on_a_cluster.py",),
    ("flightmode/demo/",): (f"{_IN}test_demo.py",),
    ("client/",): (f"{_IN}client/test_behind_the_proxy.py", f"{_IN}client/test_wheel.py"),
    ("bench/",): (f"{_IN}proxy/test_bench.py",),
}
"""The import graph can't tell this, because these tests reach the code through a subprocess."""


class ChangeMap:
    """Knows what the tests of a checkout and their helpers import."""

    def __init__(self, root: Path) -> None:
        files = {file for file in git(root, "ls-files", "*.py") if (root / file).is_file()}
        self._tests = {file for file in files if basename(file).startswith("test_")}
        self._importers = defaultdict[str, set[str]](set)
        """By file, and by package."""
        for file in (each for each in files if not each.startswith(_PRODUCT)):
            for imported in _list_imports((root / file).read_text()) & files:
                self._importers[imported].add(file)
                self._importers[dirname(imported)].add(file)

    def find_closest(self, changed: Collection[str]) -> set[str]:
        """Return the test files that changed themselves, and those that `TESTS_FOR` names, and those of a subject.

        The tests of `flightmode/backups/` are in `tests/integration/backups/` and `tests/contract/backups/`.
        """
        named = [tests for paths, tests in TESTS_FOR.items() if any(path.startswith(paths) for path in changed)]
        packages = {path.split("/")[1] for path in changed if path.startswith(_PRODUCT)}
        named += [(f"{_IN}{package}/", f"tests/contract/{package}/") for package in packages]
        prefixes = (*changed, *(test for tests in named for test in tests))
        return {test for test in self._tests if test.startswith(prefixes)}

    def find_tests(self, changed: Collection[str]) -> set[str]:
        """Return the closest test files, those that import a changed package, and all users of a changed helper."""
        found, helpers = self.find_closest(changed), set[str]()
        for path in changed:
            if path.startswith(_PRODUCT):
                found |= self._find_package_importers(path)
            elif basename(path) == "conftest.py":
                found |= {test for test in self._tests if test.startswith(path.removesuffix("conftest.py"))}
            else:
                helpers |= {path} if path.endswith(".py") else self._find_package_importers(path)
        reached = set[str]()
        while helpers:
            reached |= helpers
            helpers = {user for helper in helpers for user in self._importers[helper]} - reached
        return (found | reached) & self._tests

    def _find_package_importers(self, path: str) -> set[str]:
        """Nobody imports a folder of scripts or data, so it counts as a part of the package above it."""
        while path := dirname(path):
            if self._importers[path]:
                return self._importers[path]
        return set()


def _list_imports(source: str) -> set[str]:
    """Return each file that the imports could mean."""
    modules = []
    for package, names, module in _IMPORT.findall(source):
        modules += [package or module, *(f"{package}.{name}" for name in re.findall(r"\w+", names))]
    return {module.replace(".", "/") + end for module in modules for end in (".py", "/__init__.py")}


def choose_slice(ranks: Iterable[Collection[str]], seconds: Mapping[str, int]) -> tuple[list[str], list[str]]:
    """Return the files and stories of `seconds` that fit into the budget, and those that don't.

    `ranks` has the wanted test files, the most wanted first. Within a rank, the shortest comes first.
    """
    shortest_first = sorted(seconds, key=lambda unit: (seconds[unit], unit))
    chosen, left_out, left_s = list[str](), list[str](), BUDGET_S
    for unit in dict.fromkeys(unit for files in ranks for unit in shortest_first if file_of(unit) in files):
        if seconds[unit] <= left_s:
            chosen.append(unit)
            left_s -= seconds[unit]
        else:
            left_out.append(unit)
    return chosen, left_out
