"""The cases of `migrations.py`, and how each is run and judged."""

import re
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count
from typing import Final, Literal

from bench.harness.postgres_servers import Server
from bench.web.deploys_timeline import Lines, format_lines
from bench.web.migrations_cluster import ANSWER_S, MigrationCluster
from bench.web.migrations_database import OTHER_TABLE, Schema, run_report
from bench.web.migrations_projects import (
    ALEMBIC,
    CHANGES,
    DJANGO,
    Files,
    Model,
    Project,
    make_concurrent,
    write_migration,
)
from bench.web.web_customers import Customers, Request, summary
from tests.hosts.web_lab import until_served
from tests.wait import until_blocking

LONGEST_WAIT_S: Final = 5.0
_CUSTOMERS: Final = 10
_PAUSE_S: Final = 0.5
_CALM_S: Final = 3.0
"""The site has recovered when no request has failed for this long."""
_SLOW_S: Final = 1.0
_HOLD: Final = re.compile(r"(\w+: )?holding requests")
_SHOWN_LINES: Final = 25


@dataclass(frozen=True, slots=True)
class MigrationCase:
    """One deploy with a migration."""

    project: Project
    change: str
    report_on: str = ""
    """The table that a report reads when the migration begins."""
    is_concurrent: bool = False
    has_pause: bool = False
    fault: Literal["", "failover", "conductor"] = ""


CASES: Final = {
    **{
        f"{project.name}-{change}": MigrationCase(project, change)
        for project in (DJANGO, ALEMBIC)
        for change in CHANGES
        # Alembic's autogenerate does not detect a renaming.
        if project is DJANGO or change != "rename"
    },
    "django-behind-report": MigrationCase(DJANGO, "add-nullable", DJANGO.table),
    "alembic-behind-report": MigrationCase(ALEMBIC, "add-nullable", ALEMBIC.table),
    "django-concurrent-index": MigrationCase(DJANGO, "index", OTHER_TABLE, is_concurrent=True),
    "django-paused-index": MigrationCase(DJANGO, "index", has_pause=True),
    "failover": MigrationCase(DJANGO, "add-default", fault="failover"),
    "conductor-killed": MigrationCase(DJANGO, "add-default", fault="conductor"),
}
USUAL_CASES: Final = (
    *(f"django-{each}" for each in ("add-default", "remove", "rename", "index", "behind-report")),
    "django-concurrent-index",
    "django-paused-index",
    *(f"alembic-{each}" for each in ("add-nullable", "longer-varchar", "foreign-key", "retype", "behind-report")),
)


@dataclass(slots=True)
class ObservedDeploy:
    """What a case's deploy has done, and what the customers saw."""

    status: int = 0
    lines: Lines = ()
    requests: Sequence[Request] = ()
    has_recovered: bool = False
    report_problem: str = ""
    fault_s: float | None = None
    fault: str = "no hold has begun, so there was no fault"

    def describe_recovery(self) -> str:
        if self.fault_s is None:
            return self.fault
        if not self.has_recovered:
            return f"{self.fault}; the site has not recovered"
        hurt = (each for each in self.requests if each.failure or each.ended_s - each.began_s > _SLOW_S)
        again_s = max([self.fault_s, *(each.ended_s for each in hurt)]) - self.fault_s
        return f"{self.fault}; the last request that failed or took over {_SLOW_S:g} s ended {again_s:.1f} s later"


def list_problems(case: MigrationCase, seen: ObservedDeploy, before: Schema, after: Schema) -> list[str]:
    """Return why the case has failed.  After a fault, requests may fail and wait, but the hold must end."""
    pages = [each for each in seen.requests if case.has_pause and each.failure == "HTTP 503"]
    failed = sum(bool(each.failure) for each in seen.requests) - len(pages)
    longest_s = max(each.ended_s - each.began_s for each in seen.requests)
    is_stopped = any("FM823" in line for _, line in seen.lines)
    problems = {
        "the site has not recovered": not seen.has_recovered,
        "an index is invalid": bool(after.invalid_indexes),
        "it was deployed, but not migrated": not seen.status and after.versions == before.versions,
        seen.report_problem: bool(seen.report_problem),
    }
    if case.fault:
        problems[seen.fault] = seen.fault_s is None
    else:
        problems |= {
            "requests have failed": failed > 0,
            f"a request waited over {LONGEST_WAIT_S:g} s": longest_s > LONGEST_WAIT_S,
            "the deploy has failed, but the schema has changed": bool(seen.status) and after != before,
            "the deploy has failed, but not by its guard": bool(seen.status) and not is_stopped,
            "this deploy must succeed": bool(seen.status) and (case.has_pause or case.is_concurrent),
            "nobody got the maintenance page": case.has_pause and not pages,
        }
    return [text for text, holds in problems.items() if holds]


def wait_for_recovery(customers: Customers) -> bool:
    """Return whether, within a customer's patience, all were served for a while without a failure."""
    ended_s = time.monotonic()

    def has_recovered() -> bool:
        since_s = max([ended_s, *(each.ended_s for each in customers.since(ended_s) if each.failure)])
        return time.monotonic() > since_s + _CALM_S and customers.are_served(since_s)

    until_blocking(lambda: has_recovered() or time.monotonic() > ended_s + ANSWER_S, within_s=2 * ANSWER_S)
    return has_recovered()


@dataclass(slots=True)
class MigrationBench:
    """Runs cases on one cluster, in any order and any number of times."""

    cluster: MigrationCluster
    scratch: Server
    rows: int
    releases: dict[str, tuple[Model, Files]] = field(default_factory=dict)
    """For each project, the last release whose migrations are applied."""
    done: set[str] = field(default_factory=set)
    """The steps of the preparation that need no repeating."""
    numbers: count[int] = field(default_factory=lambda: count(1))
    deployed: Files | None = None

    def _do_once(self, step: str, work: Callable[[], object]) -> None:
        if step not in self.done:
            work()
            self.done.add(step)

    def _find_release(self, project: Project) -> tuple[Model, Files]:
        if project.name not in self.releases:
            self.releases[project.name] = Model(), write_migration(project, project.first_files, Model(), self.scratch)
        return self.releases[project.name]

    def _deploy(self, files: Files) -> None:
        self.cluster.commit_files(files)
        self.cluster.require_command("deploy")
        self.deployed = files

    def _load_table(self, project: Project) -> None:
        began_s = time.monotonic()
        self.cluster.database.load_table(project.table, self.rows)
        print(f"  {self.rows} rows in {project.table}: {time.monotonic() - began_s:.1f} s")

    def prepare_project(self, project: Project) -> None:
        """Make the cluster serve that project's last release, with a full table."""
        cluster = self.cluster
        _, files = self._find_release(project)
        self._do_once("provision", lambda: cluster.provision(self._find_release(DJANGO)[1]))
        cluster.wait_until_settled()
        if self.deployed is not files or not cluster.serves(project.name):
            self._deploy(files)
        self._do_once("entries", cluster.wait_for_entries)
        self._do_once(project.table, lambda: self._load_table(project))
        cluster.wait_for_dns()

    def run_case(self, case: MigrationCase) -> tuple[str, str]:
        """Print the figures.  Return the verdict, and the figures in one line."""
        cluster = self.cluster
        if case.has_pause and not cluster.can_pause():
            return "skipped", "this checkout has no deploy --pause"
        self.prepare_project(case.project)
        model, files = self._write_release(case)
        before = cluster.database.read_schema(case.project)
        worker_failures = cluster.count_worker_failures()
        cluster.commit_files(files)
        seen = self._observe_deploy(case)
        if seen.status and not cluster.is_verbose:
            print(format_lines(seen.lines[-_SHOWN_LINES:]))
        figures = f"exit status {seen.status} in {seen.lines[-1][0]:.1f} s; {summary(seen.requests)}"
        figures += f"; {cluster.count_worker_failures() - worker_failures} tasks failed"
        figures += f"; {seen.describe_recovery()}" if case.fault else ""
        print(f"  {figures}")
        cluster.wait_until_settled()
        after = cluster.database.read_schema(case.project)
        if seen.status:
            changes = sorted(before.objects ^ after.objects | before.versions ^ after.versions)
            figures += "; the schema has changed" if changes else "; schema and version table unchanged"
            print(f"  changed: {', '.join(changes) or 'nothing'}")
        problems = list_problems(case, seen, before, after)
        cluster.database.query("SELECT", *(f"DROP INDEX {name}" for name in after.invalid_indexes))
        if after.versions != before.versions or case.fault:
            self.releases[case.project.name] = model, files
            # After server errors, a steward may go back to code that does not fit the schema.
            has_errors = any(each.failure == "HTTP 500" for each in seen.requests)
            self.deployed = None if seen.status or has_errors else files
        else:
            cluster.commit_files(self.releases[case.project.name][1])
        if seen.status and case.fault:
            is_repaired = self._repeat_deploy(case.project, before)
            figures += "; the repeated deploy has succeeded" * is_repaired
            problems += [] if is_repaired else ["the repeated deploy has failed"]
        return f"FAILED ({', '.join(problems)})" if problems else "ok", figures

    def _write_release(self, case: MigrationCase) -> tuple[Model, Files]:
        model, old_files = self.releases[case.project.name]
        model = CHANGES[case.change](model, next(self.numbers))
        files = write_migration(case.project, old_files, model, self.scratch)
        (name,) = files.keys() - old_files.keys()
        if case.is_concurrent:
            files = {**files, name: make_concurrent(files[name])}
        operations = re.findall(r"(?m)^ +(?:migrations\.|op\.)?(\w+)\((?:$|['\"])", files[name])
        print(f"  {name}: {', '.join(each for each in operations if each != 'field')}")
        return model, files

    def _repeat_deploy(self, project: Project, before: Schema) -> bool:
        status, lines = self.cluster.type_command("deploy")
        if status:
            print(format_lines(lines[-_SHOWN_LINES:]))
            return False
        self.deployed = self.releases[project.name][1]
        is_migrated = self.cluster.database.read_schema(project).versions != before.versions
        return is_migrated and self.cluster.serves(project.name)

    def _visit(self, _: str, number: int) -> tuple[str, None]:
        return f"/items/{1 + number * 7919 % self.rows}", None

    def _observe_deploy(self, case: MigrationCase) -> ObservedDeploy:
        cluster = self.cluster
        seen = ObservedDeploy()
        primary = cluster.read_primary()

        def cause_fault(line: str) -> None:
            if case.fault and seen.fault_s is None and _HOLD.match(line):
                done = cluster.kill_postgres(primary) if case.fault == "failover" else cluster.kill_conductor()
                seen.fault = done or "no conductor was found"
                seen.fault_s = time.monotonic() if done else None

        with Customers(cluster.door, _CUSTOMERS, _PAUSE_S, self._visit) as customers, ExitStack() as stack:
            until_served(customers)
            report = None
            if case.report_on:
                conninfo = stack.enter_context(cluster.open_tunnel())
                report = stack.enter_context(run_report(conninfo, case.report_on, cluster.migration_signs))
            began_s = time.monotonic()
            seen.status, seen.lines = cluster.type_command("deploy", *["--pause"] * case.has_pause, on_line=cause_fault)
            seen.has_recovered = wait_for_recovery(customers)
        seen.requests = customers.since(began_s)
        seen.report_problem = report.problem if report else ""
        if case.fault == "failover" and seen.fault_s is not None:
            cluster.wait_until_settled()
            seen.fault += f", and {cluster.read_primary()} is now the primary"
        return seen
