"""The looks and the remedies, on a real PostgreSQL."""

import asyncio
import os
from dataclasses import replace
from typing import Any, LiteralString

import psycopg
import pytest

from flightmode.errors import ServerRefusedConnection
from flightmode.first_aid.choose_remedies import choose_remedies, is_protected_session
from flightmode.first_aid.diagnose_causes import diagnose_causes
from flightmode.first_aid.pool_holders import statement_shape
from flightmode.model.monitoring.first_aid import WRAPAROUND_AGE, RemedyKind, RemedyOutcome
from flightmode.model.postgres.postgres_activity import PostgresActivity, PostgresSession
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.health.run_wraparound_vacuum import freeze_oldest_tables
from flightmode.postgres.health.write_probe import DeepProbe
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.client_sessions_setup import clients_of
from tests.integration.postgres_server import SMALL, Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_only_the_session_that_is_still_in_the_way_is_signalled(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql("CREATE TABLE orders AS SELECT 1 AS id")
    async with clients_of(node) as clients:
        sessions = clients.sessions
        holder = await clients.connect("BEGIN", "UPDATE orders SET id = 4711")
        harmless = await clients.connect("BEGIN", "SELECT pg_advisory_xact_lock(1)")
        pid, altering = await clients.waits("ALTER TABLE orders ADD note text DEFAULT 'secret'")
        readers = [(await clients.waits("TABLE orders"))[1] for _ in range(3)]
        _, job = await clients.waits("SELECT pg_advisory_lock(1)")
        look = await clients.later(5)
        seen = {each.pid: each for each in look.sessions}
        idle, head = seen[holder.info.backend_pid], seen[pid]
        said = diagnose_causes(look, ())
        assert said.lock_waiters == 4
        assert said.found[0].what.startswith("3 sessions wait behind `ALTER TABLE orders ADD note")
        assert [(each.kind, each.pid) for each in choose_remedies(look)] == [("terminate", idle.pid)]
        assert [each.application for each in seen.values() if each.database and is_protected_session(each)]

        assert head.wait is not None
        other_lock = replace(head, wait=replace(head.wait, since_us=1))
        for moved in (replace(head, started_us=1), replace(head, state_us=1), other_lock):
            assert await sessions.cancel_statement(moved) is RemedyOutcome.NEEDLESS
        assert await sessions.terminate_session(seen[harmless.info.backend_pid]) is RemedyOutcome.NEEDLESS
        assert await sessions.terminate_session(head) is RemedyOutcome.NEEDLESS
        await holder.execute("SELECT 1")
        assert await sessions.terminate_session(idle) is RemedyOutcome.NEEDLESS

        assert await sessions.cancel_statement(head) is RemedyOutcome.DONE
        with pytest.raises(psycopg.errors.QueryCanceled):
            await altering
        assert [await (await each).fetchall() for each in readers] == [[(1,)]] * 3
        _, updating = await clients.waits("UPDATE orders SET id = id + 1")
        (idle,) = [each for each in (await clients.later(2)).sessions if each.pid == idle.pid]
        assert await sessions.terminate_session(idle) is RemedyOutcome.DONE
        await updating
        assert await node.sql("TABLE orders") == [(2,)]
        await harmless.execute("COMMIT")
        await job


async def test_a_pool_remedy_signals_only_a_session_that_still_only_reads(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await machine.primary()
    await node.sql("CREATE TABLE orders AS SELECT 1 AS id")
    async with clients_of(node) as clients:
        tasks: dict[int, asyncio.Task[Any]] = {}

        async def start(client: psycopg.AsyncConnection[Any], statement: LiteralString) -> int:
            pid = client.info.backend_pid
            tasks[pid] = asyncio.create_task(client.execute(statement))
            sleeps = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND wait_event = 'PgSleep'"
            await until(lambda: node.sql(sleeps, pid), f"{statement} runs")
            return pid

        async def look_at(*pids: int) -> list[PostgresSession]:
            sessions = (await clients.sessions.read_activity() or PostgresActivity()).sessions
            return [session for pid in pids for session in sessions if session.pid == pid]

        slow_query: LiteralString = "SELECT pg_sleep(600) FROM orders"
        spared = [
            await start(await clients.connect(), "UPDATE orders SET id = 2 WHERE pg_sleep(600) IS NULL"),
            await start(await clients.connect(), f"{slow_query} FOR UPDATE"),
            await start(await clients.connect(), "COPY (SELECT pg_sleep(600)) TO '/dev/null'"),
            await start(await clients.connect("BEGIN", "INSERT INTO orders VALUES (2)"), slow_query),
            await start(await clients.connect("SELECT pg_advisory_lock(1)"), slow_query),
            (await clients.connect("BEGIN", "CREATE TABLE migrated ()")).info.backend_pid,
        ]
        reader = await start(await clients.connect(), slow_query)
        leak = (await clients.connect("BEGIN", "TABLE orders")).info.backend_pid
        reused = await clients.connect("BEGIN", "TABLE orders")
        sessions = await look_at(*spared, reused.info.backend_pid)
        await reused.execute("COMMIT")
        await start(reused, slow_query)

        signal = clients.sessions.signal_read_only_sessions
        for kind, pid in ((RemedyKind.CANCEL, reader), (RemedyKind.TERMINATE, leak)):
            outcomes = await signal(kind, [*sessions, *await look_at(pid)])
            assert outcomes == [*[RemedyOutcome.NEEDLESS] * 7, RemedyOutcome.DONE]
        with pytest.raises(psycopg.errors.QueryCanceled):
            await tasks.pop(reader)
        assert await look_at(leak) == []

        async def list_outdated_pids() -> frozenset[int]:
            return frozenset(spared)

        # As if each had taken its lock after the list was read.  The third is the COPY, which has none.
        monkeypatch.setattr(clients.sessions, "list_read_only_pids", list_outdated_pids)
        writers = await look_at(*spared[:2], *spared[3:])
        assert await signal(RemedyKind.CANCEL, writers) == [RemedyOutcome.NEEDLESS] * 5
        assert not any(task.done() for task in tasks.values())
        for task in tasks.values():
            task.cancel()
        await asyncio.gather(*tasks.values(), return_exceptions=True)


async def test_statements_that_differ_only_after_the_cut_are_told_apart(machine: Machine) -> None:
    node = await machine.primary(parameters=(*SMALL, ("compute_query_id", "on")))
    await node.sql("CREATE TABLE orders AS SELECT 1 AS id")
    async with clients_of(node) as clients:
        pids = []
        for condition in ("id = 1", "id = 22", "id IS NULL"):
            client = await clients.connect("BEGIN")
            await client.execute(f"SELECT {'orders.id, ' * 100}id FROM orders WHERE {condition}".encode())
            pids.append(client.info.backend_pid)
        activity = await clients.sessions.read_activity() or PostgresActivity()
        shapes = {session.pid: statement_shape(session) for session in activity.sessions}
        assert shapes[pids[0]] == shapes[pids[1]] != shapes[pids[2]]


async def test_a_leaked_transaction_that_has_failed_is_ended_unless_a_savepoint_keeps_a_write(machine: Machine) -> None:
    node = await machine.primary()
    async with clients_of(node) as clients:
        failed = await clients.connect("BEGIN")
        recoverable = await clients.connect("BEGIN", "CREATE TABLE migrated ()", "SAVEPOINT step")
        for client in (failed, recoverable):
            with pytest.raises(psycopg.errors.DivisionByZero):
                await client.execute("SELECT 1 / 0")
        activity = await clients.sessions.read_activity() or PostgresActivity()
        by_pid = {session.pid: session for session in activity.sessions}
        sessions = [by_pid[client.info.backend_pid] for client in (failed, recoverable)]
        outcomes = await clients.sessions.signal_read_only_sessions(RemedyKind.TERMINATE, sessions)
        assert outcomes == [RemedyOutcome.DONE, RemedyOutcome.NEEDLESS]


async def test_a_standby_is_left_alone_and_a_full_server_is_still_seen(machine: Machine) -> None:
    node = await machine.primary()
    async with clients_of(await machine.standby("fra", of=node)) as clients:
        assert await clients.sessions.read_activity() is None
    async with clients_of(node) as clients:
        assert await clients.sessions.read_activity() is not None
        with pytest.raises(psycopg.OperationalError, match="too many clients"):  # noqa: PT012
            while True:
                await clients.connect()
        (cause,) = diagnose_causes(await clients.sessions.read_activity() or PostgresActivity(), ()).found
        assert cause.what.startswith("PostgreSQL's 27 connections are used up: postgres from this")


async def test_the_oldest_transaction_is_named_and_not_the_snapshots_that_it_holds(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flightmode.postgres.health.sessions_and_locks.WRAPAROUND_AGE", 0)
    node = await machine.primary(parameters=(*SMALL, ("max_prepared_transactions", "2")))
    async with clients_of(node) as clients:
        old = await clients.connect("BEGIN", "CREATE TABLE forgotten ()")
        await clients.connect("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
        for kind, name in (("session", str(old.info.backend_pid)), ("prepared", "old")):
            horizon = (await clients.sessions.read_activity() or PostgresActivity()).horizon
            assert horizon is not None
            assert (horizon.kind, horizon.name) == (kind, name)
            await old.execute("PREPARE TRANSACTION 'old'" if kind == "session" else "SELECT 1")


async def run_out_of_ids(node: Node) -> None:
    """Move the next transaction ID past the point where PostgreSQL refuses, and age multixacts."""
    await node.stop()
    config, xact, multixact = node.config, 2046, 20000
    for name in (f"pg_xact/{xact:04X}", f"pg_multixact/offsets/{multixact:04X}"):
        (config.data_dir / name).write_bytes(bytes(32 * 8192))
        os.chown(config.data_dir / name, config.uid, config.gid)
    ids = (f"--next-transaction-id={xact << 20}", f"--multixact-ids={multixact << 16},1")
    await run_as_postgres(config, (str(config.bin_dir / "pg_resetwal"), *ids, str(config.data_dir)))
    await node.start(PostgresRole.PRIMARY)


async def test_a_vacuum_brings_writes_back_once_nothing_holds_it(machine: Machine) -> None:
    # Autovacuum would cure so small a server by itself, so it sleeps until template0's turn.
    settings = (*SMALL, ("wal_level", "logical"), ("autovacuum_naptime", "1000000"))
    node = await machine.primary(parameters=settings)
    config, odd = node.config, os.fsdecode(b"caf\xe9 'x'")
    psql = (str(config.bin_dir / "psql"), "-XqAt", "-vON_ERROR_STOP=1")
    await node.sql("CREATE DATABASE raw TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'")
    await run_as_postgres(
        config,
        (*psql, build_dbname_argument(config, "raw"), f'-cCREATE DATABASE "{odd}" TEMPLATE raw'),
    )
    tables = (
        f"CREATE TABLE \"{odd}\n%s\" AS SELECT string_agg(md5(n::text), '') AS long "
        "FROM generate_series(1, 999) AS n; "
        "CREATE TABLE emptied AS SELECT generate_series(1, 9999); DELETE FROM emptied; "
        "CREATE MATERIALIZED VIEW kept AS SELECT 1; "
        "CREATE TABLE parts (n int) PARTITION BY LIST (n)"
    )
    await run_as_postgres(config, (*psql, build_dbname_argument(config, odd), f"-c{tables}"))
    await node.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    await node.sql("SELECT pg_create_logical_replication_slot('old', 'pgoutput')")
    await run_out_of_ids(node)
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="wraparound"):
        await node.sql("CREATE TABLE saved ()")
    with pytest.raises(ServerRefusedConnection, match="wraparound") as refusal:
        await DeepProbe(config).run()
    assert refusal.value.sqlstate == "54000"
    async with clients_of(node) as clients:
        (remedy,) = choose_remedies(
            replace(await clients.sessions.read_activity() or PostgresActivity(), multixact_age=0)
        )
        assert remedy.obstacle.endswith("run: SELECT pg_drop_replication_slot('old')")
        await until(lambda: not node.backends("autovacuum worker"), "autovacuum rests")
        await node.sql("SELECT pg_drop_replication_slot('old')")
        (remedy,) = choose_remedies(await clients.sessions.read_activity() or PostgresActivity())
        assert (remedy.why, remedy.obstacle) == ("100 % of the transaction IDs are used up", "")

        freezing = asyncio.create_task(freeze_oldest_tables(config))
        old = (
            "SELECT datname FROM pg_database WHERE datallowconn "
            "AND greatest(age(datfrozenxid), mxid_age(datminmxid)) > 2000000"
        )
        count = f"SELECT count(*) FROM ({old}) AS old"
        await until(lambda: node.sql(count), "the open databases are frozen", equals=[(0,)])
        assert not freezing.done(), "it waits for template0"
        await node.sql("ALTER SYSTEM SET autovacuum_naptime = 1")
        await node.sql("SELECT pg_reload_conf()")
        assert await freezing == []
        after = await clients.sessions.read_activity()
        assert after is not None
        assert max(after.xid_age, after.multixact_age) < WRAPAROUND_AGE
    await node.sql("CREATE TABLE saved ()")
