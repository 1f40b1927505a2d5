"""The statements of the jobs on a real PostgreSQL, and the real runner around them."""

import asyncio
import math
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import psycopg
import pytest

from flightmode.errors import ServerRefusedConnection
from flightmode.model.app.jobs import DATABASE, KEPT_RUNS, DueJobRun, JobRunnerSettings, JobRunState, ScheduledJob
from flightmode.model.drills.drill_database_name import DATABASE as DRILLS
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.workers.lease_table import WorkerLeases
from flightmode.parts.drills.postgres import probe_writes_table
from flightmode.parts.jobs.postgres.claims import JobsDatabase, PostgresJobClaims
from flightmode.parts.jobs.steward.job_upkeep_duty import update_jobs_database
from flightmode.postgres.sql.login import connect
from flightmode.store import codec
from tests.integration.postgres_server import Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

JOB = ScheduledJob("mail", "0 0 1 1 *", "send")
START = DueJobRun("mail", 60, 1, math.inf, math.inf)


async def with_jobs(machine: Machine, job: ScheduledJob) -> tuple[Node, JobsDatabase]:
    node = await machine.primary()
    await node.sql("ALTER ROLE app SET synchronous_commit = off")
    await node.sql("ALTER ROLE app SET client_min_messages = error")
    database = JobsDatabase(node.config, "app")
    for _ in range(2):
        await database.create_schema()
    await update_jobs_database(database, [job], ())
    return node, database


async def test_the_superuser_stays_out_of_a_database_that_another_role_made_first(
    machine: Machine,
) -> None:
    node = await machine.primary()
    await node.sql("ALTER ROLE app CREATEDB")
    jobs = JobsDatabase(node.config, "app")
    uses = {
        DATABASE: (jobs.create_schema, jobs.read_jobs),
        DRILLS: (partial(probe_writes_table.create_drill_table, node.config, "app"),),
    }
    for name, calls in uses.items():
        for database, statement in (
            ("postgres", f"CREATE DATABASE {name}"),
            (name, "CREATE SCHEMA flightmode"),
        ):
            async with await connect(node.client(), dbname=database) as link:
                await link.execute(statement.encode())
        for owner in ("app", "postgres"):
            await node.sql(f"ALTER DATABASE {name} OWNER TO {owner}")
            for call in calls:
                with pytest.raises(ServerRefusedConnection, match="the role app has made one"):
                    await call()
        await node.sql(f"DROP DATABASE {name} WITH (FORCE)")
        await calls[0]()
    await jobs.close()


async def test_a_claim_is_exclusive_and_counts_only_once_the_standby_has_it(
    machine: Machine,
) -> None:
    """All on one server, because starting one takes longer than the checks."""
    node, database = await with_jobs(machine, JOB)
    claims = PostgresJobClaims(node.client())
    try:
        await _exclusive(claims)
        await _upkeep(database)
        await _check_leases(WorkerLeases(node.client))
        async with await psycopg.AsyncConnection.connect(node.client(), dbname=DATABASE, autocommit=True) as link:
            for forbidden in (b"CREATE TABLE flightmode.t ()", b"DELETE FROM flightmode.runs"):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    await link.execute(forbidden)
        await _not_replicated(node, claims)
    finally:
        await claims.close()
        await database.close()


async def _exclusive(claims: PostgresJobClaims) -> None:
    async def gets(token: str, start: DueJobRun) -> bool:
        await claims.claim_run(start, token, "web")
        return await claims.renew_claim(token, b"so far")

    assert not await gets("late", replace(START, claim_by_wall_s=100))
    assert [await gets(token, START) for token in "aba"] == [True, False, True]
    assert not await gets("beside", replace(START, due_wall_s=120))
    (read,) = (await claims.read_jobs()).jobs["mail"].runs
    await claims.mark_interrupted("mail", replace(read, seen_wall_s=read.seen_wall_s - 1))
    assert (await claims.read_jobs()).jobs["mail"].runs == (read,)
    await claims.mark_interrupted("mail", read)
    assert [await gets(token, START) for token in "ab"] == [False, False]
    await claims.finish_run("a", JobRunState.FAILED, 3, b"\0\xff")


async def _check_leases(leases: WorkerLeases) -> None:
    try:
        missing = await leases.read_row("beat")
        await leases.claim_row("beat", replace(missing, server="another"), "a", "web")
        assert await leases.read_row("beat") == missing
        for token in "ab":
            await leases.claim_row("beat", missing, token, "web")
        before = await leases.read_row("beat")
        assert [await leases.renew_row("beat", token) for token in "ab"] == [True, False]
        await leases.claim_row("beat", before, "b", "web")
        renewed = await leases.read_row("beat")
        assert renewed == replace(missing, token="a", machine="web", renewals=1)
        await leases.claim_row("beat", renewed, "b", "web")
        assert [await leases.renew_row("beat", token) for token in "ab"] == [False, True]
    finally:
        await leases.close()


async def _upkeep(database: JobsDatabase) -> None:
    await database.record_missed_run("mail", 60)
    (kept,) = await database.list_runs("mail")
    assert (kept.run.state, kept.run.exit_status, kept.output) == (JobRunState.FAILED, 3, "\0\\xff")
    for due_s in range(100, 100 + KEPT_RUNS):
        await database.record_missed_run("mail", due_s)
    first = (await update_jobs_database(database, [JOB], ())).jobs["mail"]
    assert [run.due_wall_s for run in first.runs] == [*range(100, 100 + KEPT_RUNS)]
    assert (await update_jobs_database(database, [JOB], ("web",))).jobs["mail"] == replace(first, drained=("web",))
    assert (await update_jobs_database(database, [], ())).jobs["mail"].timetable == ""
    again = (await update_jobs_database(database, [JOB], ())).jobs["mail"]
    assert (again.since_wall_s > first.since_wall_s, again.runs) == (True, first.runs)


async def test_no_job_is_missed_before_the_first_release(machine: Machine) -> None:
    job = replace(JOB, schedule="* * * * *")
    _, database = await with_jobs(machine, job)
    early = "UPDATE flightmode.jobs SET since = since - 600"

    async def count_missed(has_release: bool | None) -> int:
        look = await update_jobs_database(database, [job], (), AsyncMock(return_value=has_release))
        return len(look.jobs["mail"].runs)

    try:
        await database._query(early)
        assert [await count_missed(each) for each in (None, False, True)] == [0, 0, 0]
        await database._query(early)
        assert [await count_missed(each) for each in (None, True)] == [0, 1]
    finally:
        await database.close()


async def _not_replicated(node: Node, claims: PostgresJobClaims) -> None:
    """A cancelled wait for the standby makes a write visible.  It must not count."""

    async def cancel() -> object:
        waits = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        return await node.sql(f"SELECT pg_cancel_backend(pid) {waits}")

    await claims.claim_run(replace(START, due_wall_s=600), "c", "web")
    await node.sql("ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
    await node.sql("SELECT pg_reload_conf()")

    async def renew_until_it_waits() -> None:
        while await claims.renew_claim("c", b""):
            pass

    renewing = asyncio.create_task(renew_until_it_waits())
    await until(cancel, "a renewal waits for the standby")
    with pytest.raises(ServerRefusedConnection, match="canceling wait"):
        await renewing


async def test_a_run_outlives_its_runner(machine: Machine, tmp_path: Path) -> None:
    command = "touch began; until [ -e go ]; do sleep 0.05; done; echo sent"
    job = ScheduledJob("mail", "*/10 * * * * *", command)
    node, database = await with_jobs(machine, job)
    (tmp_path / "run").write_text(RUN_SCRIPT)
    (tmp_path / "run").chmod(0o755)
    settings = JobRunnerSettings("web", (job,), str(tmp_path), str(tmp_path / "run"))
    (tmp_path / "jobs.json").write_bytes(codec.dump(settings))
    argv = ("-m", "flightmode.daemon.jobs", tmp_path / "jobs.json")
    environment = {"DATABASE_URL": node.client(), "PATH": "/usr/bin:/bin"}
    runner = await asyncio.create_subprocess_exec(sys.executable, *argv, env=environment)

    async def has_begun() -> bool:
        return (tmp_path / "began").exists()

    async def outputs() -> list[str]:
        return [x.output for x in await database.list_runs("mail") if x.run.state is JobRunState.SUCCEEDED]

    try:
        await until(has_begun, "the command's start")
    finally:
        runner.terminate()
        status = await runner.wait()
        (tmp_path / "go").touch()
    assert (status, await until(outputs, "the run's end")) == (0, ["sent\n"])
    await database.close()
