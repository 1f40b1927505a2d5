"""How to point each foreign test suite at a server, and how to read its results."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import xml.etree.ElementTree as ElementTree
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg.conninfo import conninfo_to_dict

from flightmode.postgres.proxy_library.cache_dir import default_cache_dir, lock_cache_dir
from flightmode.postgres.proxy_library.headers import find_header_dirs
from flightmode.postgres.proxy_library.installation import read_installation
from tests.integration.live_cluster import BIN

Outcomes = dict[str, str]
"""What became of each test: passed, failure, error or skipped."""

DJANGO_APPS = """
aggregation async backends basic bulk_create constraints db_functions db_utils delete expressions get_or_create indexes
inspectdb introspection lookup migrations model_fields postgres_tests prefetch_related queries raw_query schema
select_for_update timezones transaction_hooks transactions update
"""
DJANGO_SETTINGS = """
import json, unittest
from django.test.runner import DiscoverRunner

DATABASES = {name: {"ENGINE": "django.db.backends.postgresql", "NAME": name} for name in ("default", "other")}
SECRET_KEY = "for tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
TEST_RUNNER = "parity_settings.Runner"
outcomes = {}

class Result(unittest.TextTestResult):
    def startTest(self, test):
        outcomes[test.id()] = "passed"
        super().startTest(test)

    def stopTestRun(self):
        for outcome, tests in (("skipped", self.skipped), ("failure", self.failures), ("error", self.errors)):
            outcomes.update((getattr(test, "test_case", test).id(), outcome) for test, _ in tests)
        with open("outcomes.json", "w") as file:
            json.dump(outcomes, file)

class Runner(DiscoverRunner):
    def get_resultclass(self):
        return Result
"""
SQLALCHEMY_SETUP = """
CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2; CREATE EXTENSION btree_gist;
ALTER DATABASE ledger SET default_text_search_config = 'pg_catalog.english'
"""


@dataclass(frozen=True)
class SuiteRun:
    """One run of a suite against one address."""

    source: Path
    python: Path
    conninfo: str
    only: list[str]
    """Replaces the suite's default selection of tests."""
    home: Path
    """An empty directory for the run's output.  The server may write to it."""

    def call(self, *argv: str | Path, cwd: Path, **more: str) -> None:
        """Run a program with libpq's variables.  Status 1 only means that tests have failed."""
        names = {"dbname": "database"}
        libpq = {
            f"PG{names.get(key, key).upper()}": str(value) for key, value in conninfo_to_dict(self.conninfo).items()
        }
        environment = os.environ | libpq | {"PATH": f"{self.python.parent}:{os.environ['PATH']}", "PYTHONPATH": ""}
        with (self.home / "log").open("ab") as log:
            ran = subprocess.run(
                argv, cwd=cwd, env=environment | more, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        if ran.returncode not in (0, 1):
            raise RuntimeError(f"the suite did not run to its end: see {log.name}")

    def pytest(self, *arguments: str, cwd: Path, **more: str) -> Outcomes:
        report = self.home / "report.xml"
        options = ["-q", "--timeout=60", "--tb=short", f"--junitxml={report}"]
        self.call(self.python, "-m", "pytest", *options, *arguments, cwd=cwd, **more)
        outcomes: Outcomes = {}
        for case in ElementTree.parse(report).iter("testcase"):
            kinds = (kind for kind in ("failure", "error", "skipped") if case.find(kind) is not None)
            outcomes[f"{case.get('classname')}::{case.get('name')}"] = next(kinds, "passed")
        return outcomes


def _run_asyncpg(run: SuiteRun) -> Outcomes:
    # The source has an unbuilt package beside its tests, which would hide the installed one.
    shutil.copytree(run.source / "tests", run.home / "tests")
    return run.pytest(*(run.only or ["tests"]), cwd=run.home, PGDATABASE="postgres")


def _run_psycopg(run: SuiteRun) -> Outcomes:
    # These tests need no server, or they try hosts in the internet.
    left_out = [f"--ignore-glob=*/test_{name}.py" for name in ("module", "typing", "dns*", "conninfo_attempts*")]
    options = ["--test-dsn", run.conninfo, "-m", "not slow and not timing", *left_out]
    options += ["-k", "not multi_hosts_each_message and not resolve_error_host"]
    return run.pytest(*(run.only or ["tests"]), *options, cwd=run.source, PSYCOPG_IMPL="python")


def _run_sqlalchemy(run: SuiteRun) -> Outcomes:
    with psycopg.connect(run.conninfo, autocommit=True) as connection:
        connection.execute(SQLALCHEMY_SETUP)
    tests = run.only or ["test/dialect/test_suite.py", "test/dialect/postgresql", "test/engine/test_transaction.py"]
    url = "postgresql+psycopg://{user}:{password}@{host}:{port}/{dbname}".format_map(conninfo_to_dict(run.conninfo))
    # That test also tries port 5432, where another server may be.
    return run.pytest(*tests, "-k", "not multiple_host_real_connect", "--backend-only", "--dburi", url, cwd=run.source)


def _run_django(run: SuiteRun) -> Outcomes:
    (run.home / "parity_settings.py").write_text(DJANGO_SETTINGS)
    options = ["--settings=parity_settings", "--noinput", "--parallel=1", *(run.only or DJANGO_APPS.split())]
    run.call(run.python, run.source / "tests/runtests.py", *options, cwd=run.home, PYTHONPATH=str(run.home))
    outcomes: Outcomes = json.loads((run.home / "outcomes.json").read_text())
    return outcomes


def _run_regress(run: SuiteRun) -> Outcomes:
    """A failure has a hash of the output, so that two different failures count as a difference."""
    tests, libraries = run.source / "src/test/regress", BIN.parent / "lib"
    with lock_cache_dir(cache := default_cache_dir()):
        includes = [f"-I{each}" for each in find_header_dirs(read_installation(BIN), cache)]
    build = ["gcc", "-shared", "-fPIC", "-D_GNU_SOURCE", *includes, "-o", "regress.so", str(tests / "regress.c")]
    subprocess.run(build, cwd=run.home, check=True)
    for name in ("autoinc.so", "refint.so"):
        shutil.copy(libraries / name, run.home)
    results = run.home / "results"
    results.mkdir()
    shutil.chown(results, run.home.owner())
    options = [f"--bindir={BIN}", f"--inputdir={tests}", f"--dlpath={run.home}", "--max-connections=4"]
    selection = run.only or [f"--schedule={tests / 'parallel_schedule'}"]
    run.call(libraries / "pgxs/src/test/regress/pg_regress", *options, *selection, cwd=run.home)
    outcomes: Outcomes = {}
    for name, verdict in re.findall(r"(\S+) +\.\.\. (\w+)", (run.home / "log").read_text()):
        digest = hashlib.sha256((results / f"{name}.out").read_bytes()).hexdigest()[:6]
        outcomes[name] = "passed" if verdict == "ok" else f"failure {digest}"
    return outcomes


SUITES: dict[str, Callable[[SuiteRun], Outcomes]] = {
    "asyncpg": _run_asyncpg,
    "psycopg": _run_psycopg,
    "regress": _run_regress,
    "sqlalchemy": _run_sqlalchemy,
    "django": _run_django,
}
