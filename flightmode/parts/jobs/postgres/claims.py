"""The database `flightmode_jobs`: the runners' claims, and the steward's upkeep.

Each statement is a transaction of its own, and may be repeated after an unknown outcome.  All
methods raise PostgresError.  No role but the superuser can create anything in this database, so
the steward runs no code of a user there.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from psycopg import sql

from flightmode.model.app.jobs import (
    DATABASE,
    KEPT_RUNS,
    OUTPUT_BYTES,
    DueJobRun,
    JobHistory,
    JobRun,
    JobRunState,
    JobRunWithOutput,
    JobsSnapshot,
    ScheduledJob,
)
from flightmode.postgres.internal_databases import create_own_database, open_own_database
from flightmode.postgres.jobs_database_connection import JobsConnection, connect_through_proxy
from flightmode.postgres.settings import PostgresConfig

_NOW: Final = "extract(epoch FROM clock_timestamp())::float8"
_SCHEMA: Final = """
CREATE SCHEMA IF NOT EXISTS flightmode;
CREATE TABLE IF NOT EXISTS flightmode.jobs (
    name text PRIMARY KEY, timetable text NOT NULL, since float8 NOT NULL, drained text[] NOT NULL
);
CREATE TABLE IF NOT EXISTS flightmode.runs (
    job text REFERENCES flightmode.jobs ON DELETE CASCADE,
    due bigint CHECK (due BETWEEN 0 AND 1e10),
    attempt int,
    token text UNIQUE,
    state text NOT NULL CHECK (state = ANY ({states})),
    machine text NOT NULL CHECK (length(machine) <= 64),
    began float8 NOT NULL CHECK (began BETWEEN 0 AND 1e10),
    seen float8 NOT NULL CHECK (seen BETWEEN 0 AND 1e10),
    exit_status int,
    output bytea NOT NULL DEFAULT '' CHECK (length(output) <= {most}),
    PRIMARY KEY (job, due, attempt)
);
CREATE UNIQUE INDEX IF NOT EXISTS no_overlap ON flightmode.runs (job) WHERE state = 'running';
CREATE TABLE IF NOT EXISTS flightmode.leases (
    worker text PRIMARY KEY,
    token text NOT NULL CHECK (length(token) BETWEEN 1 AND 64),
    machine text NOT NULL CHECK (length(machine) <= 64),
    renewals bigint NOT NULL
);
REVOKE ALL ON DATABASE {database} FROM PUBLIC;
REVOKE ALL ON SCHEMA public FROM PUBLIC;
GRANT CONNECT ON DATABASE {database} TO {role};
GRANT USAGE ON SCHEMA flightmode TO {role};
GRANT SELECT ON flightmode.jobs TO {role};
GRANT SELECT, INSERT, UPDATE ON flightmode.runs, flightmode.leases TO {role};
ALTER ROLE {role} IN DATABASE {database} SET synchronous_commit = on;
ALTER ROLE {role} IN DATABASE {database} SET client_min_messages = warning;
ALTER ROLE {role} IN DATABASE {database} SET default_transaction_isolation = 'read committed'
"""
"""The tables are outside of `public`, where `restore --table jobs` would find them.  The last three
settings override what a user has set for the whole role.  Only a warning reports a commit that no
standby has confirmed."""
_RUN: Final = "due, attempt, state, machine, began, seen, exit_status"
_LOOK: Final = f"""
SELECT clock.now, name, timetable, since, drained, {_RUN} FROM (SELECT {_NOW} AS now) AS clock
LEFT JOIN (flightmode.jobs LEFT JOIN flightmode.runs ON job = name) ON true ORDER BY due, attempt
"""
_CLAIM: Final = f"""
INSERT INTO flightmode.runs (job, due, attempt, token, state, machine, began, seen)
SELECT name, %s, %s, %s, 'running', %s, {_NOW}, {_NOW} FROM flightmode.jobs
WHERE name = %s AND {_NOW} < %s ON CONFLICT DO NOTHING
"""
_RENEW: Final = f"""
UPDATE flightmode.runs SET seen = {_NOW}, output = coalesce(nullif(%s::bytea, output), output)
WHERE token = %s AND state = 'running' RETURNING true
"""
"""An unchanged output keeps its stored value, and so costs no WAL."""
_FINISH: Final = f"""
UPDATE flightmode.runs SET seen = {_NOW}, state = %s, exit_status = %s, output = %s WHERE token = %s
"""
_CUT_OFF: Final = f"""
UPDATE flightmode.runs SET state = 'cut_off', seen = {_NOW}
WHERE (job, due, attempt) = (%s, %s, %s) AND state = 'running' AND seen < %s + 0.001
"""
_MISS: Final = f"""
INSERT INTO flightmode.runs (job, due, attempt, state, machine, began, seen)
VALUES (%s, %s, 1, 'missed', '', {_NOW}, {_NOW}) ON CONFLICT DO NOTHING
"""
_REGISTER: Final = f"""
INSERT INTO flightmode.jobs AS old VALUES (%s, %s, {_NOW}, %s::text[])
ON CONFLICT (name) DO UPDATE SET timetable = excluded.timetable, drained = excluded.drained,
    since = CASE WHEN old.timetable = excluded.timetable THEN old.since ELSE excluded.since END
"""
_RETIRE: Final = "UPDATE flightmode.jobs SET timetable = '' WHERE name = %s"
_PRUNE: Final = """
DELETE FROM flightmode.runs WHERE job = %s AND state <> 'running' AND (due, attempt) NOT IN (
    SELECT due, attempt FROM flightmode.runs WHERE job = %s ORDER BY due DESC, attempt DESC LIMIT %s
)
"""
_KEPT: Final = f"""
SELECT {_RUN}, output FROM flightmode.runs WHERE job = %s ORDER BY due DESC, attempt DESC LIMIT %s
"""


class JobTables(JobsConnection):
    """What the runners and the steward both do."""

    async def read_jobs(self) -> JobsSnapshot:
        """Read all jobs and their runs."""
        rows = await self._query(_LOOK)
        jobs = {}
        for name, (timetable, since_s, drained) in {row[1]: row[2:5] for row in rows}.items():
            if name is not None:
                runs = (_parse_run_row(row[5:]) for row in rows if row[1] == name and row[5] is not None)
                jobs[name] = JobHistory(timetable, since_s, tuple(drained), tuple(runs))
        return JobsSnapshot(rows[0][0], jobs)

    async def mark_interrupted(self, job: str, run: JobRun) -> None:
        """Record that a run was cut off, unless it was renewed since it was read."""
        await self._query(_CUT_OFF, job, run.due_wall_s, run.attempt, run.seen_wall_s)


class PostgresJobClaims(JobTables):
    """What a runner does, through the proxy and as the application's role."""

    def __init__(self, database_url: str) -> None:
        super().__init__(partial(connect_through_proxy, database_url))

    async def claim_run(self, start: DueJobRun, token: str, machine: str) -> None:
        """Claim a run, unless it is too late, or has a claim, or another run is going on."""
        values = (start.due_wall_s, start.attempt, token, machine, start.job, start.claim_by_wall_s)
        await self._query(_CLAIM, *values)

    async def renew_claim(self, token: str, output: bytes) -> bool:
        """Return whether this token holds a claim.

        It writes, because a read could see a claim that no standby has.  The write's commit waits
        for the standby, which then also has all earlier WAL.
        """
        return bool(await self._query(_RENEW, output, token))

    async def finish_run(self, token: str, state: JobRunState, status: int | None, output: bytes) -> None:
        """Record the end of a run, also of one that already counts as cut off."""
        await self._query(_FINISH, state.value, status, output, token)


class JobsDatabase(JobTables):
    """What the leader's steward does, as the superuser."""

    def __init__(self, config: PostgresConfig, role: str) -> None:
        super().__init__(partial(open_own_database, config, DATABASE))
        self._config, self._role = config, role

    async def create_schema(self) -> None:
        """Create what is missing, and give the application's role its rights."""
        await create_own_database(self._config, DATABASE)
        statements = sql.SQL(_SCHEMA).format(
            database=sql.Identifier(DATABASE),
            role=sql.Identifier(self._role),
            states=sql.Literal([each.value for each in JobRunState]),
            most=sql.Literal(OUTPUT_BYTES),
        )
        await self._query(statements)

    async def register_job(self, job: ScheduledJob, drained: Sequence[str]) -> None:
        """Let runners start this job.  A new timetable counts from now."""
        await self._query(_REGISTER, job.name, job.timetable, list(drained))

    async def retire_job(self, job: str) -> None:
        """Let no runner start this job any more.  Its runs stay."""
        await self._query(_RETIRE, job)

    async def record_missed_run(self, job: str, due_wall_s: int) -> None:
        """Record a missed run, unless it has a claim."""
        await self._query(_MISS, job, due_wall_s)

    async def prune_runs(self, job: str) -> None:
        """Delete all but the newest runs."""
        await self._query(_PRUNE, job, job, KEPT_RUNS)

    async def list_runs(self, job: str) -> tuple[JobRunWithOutput, ...]:
        """Return a job's runs with their output, the newest first."""
        rows = await self._query(_KEPT, job, KEPT_RUNS)
        return tuple(
            JobRunWithOutput(_parse_run_row(row[:-1]), row[-1].decode(errors="backslashreplace")) for row in rows
        )


def _parse_run_row(row: Sequence[Any]) -> JobRun:
    due_s, attempt, state, *rest = row
    return JobRun(due_s, attempt, JobRunState(state), *rest)
