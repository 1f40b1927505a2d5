"""Ordinary changes by users must not break `PostgresServer`, above all in a failover."""

import asyncio
import shutil
import signal
from pathlib import Path

import psycopg
import pytest

from flightmode.errors import PostgresCommandFailed, ServerRefusedConnection, SourceNotReady
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState, PostgresView
from flightmode.postgres import roles
from flightmode.postgres.server import PostgresServer
from flightmode.postgres.sql import connection as connections
from tests.integration.postgres_server import SMALL, Machine, Node
from tests.wait import WAIT_S, until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def is_primary(seen: PostgresView) -> bool:
    return seen.run is PostgresRunState.PRIMARY


async def outgrown(node: Node) -> bool:
    """Ask a new `PostgresServer`, because the old one audits only every 30 s."""
    anew = PostgresServer(node.config)
    try:
        return (await node.observe(anew)).outgrown
    finally:
        await anew.close()


async def takes_over(standby: Node) -> None:
    await standby.server.promote()
    await standby.until("it is promoted", is_primary)
    await standby.server.prepare_primary(tuple(peer.name for peer in standby.config.peers))


async def test_a_standby_answers_also_where_transactions_are_serializable(machine: Machine) -> None:
    """A standby refuses such transactions with "cannot use serializable mode"."""
    parameters = (*SMALL, ("default_transaction_isolation", "serializable"))
    ams = await machine.primary(parameters=parameters)
    await machine.standby("fra", ams, parameters=parameters)


async def test_who_waits_for_a_lost_standby_may_hold_every_connection(machine: Machine) -> None:
    """This includes the connections reserved for superusers, if the application is one."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.sql("CREATE TABLE bookings (id int)")
    await ams.server.set_sync_names(("fra",))
    await fra.stop(signal.SIGKILL)
    refused: list[str] = []

    async def books(number: int) -> bool:
        try:
            await ams.sql("INSERT INTO bookings VALUES (%s)", number)
        except psycopg.OperationalError as error:
            refused.append(str(error))
            return False
        return True

    bookings = [asyncio.create_task(books(number)) for number in range(40)]

    async def full() -> bool:
        await ams.observe()
        return len(refused) > 5

    await until(full, "every connection is taken")
    await ams.server.set_sync_names(())
    booked = sum(await asyncio.gather(*bookings))
    # A backend keeps its connection slot for a moment after its client has left.
    query = "SELECT count(*)::int FROM bookings"
    counted = await until(lambda: ams.sql(query), "a login", not_yet=psycopg.OperationalError)
    assert counted == [(booked,)]
    assert booked > 20


async def test_a_reader_holds_up_no_promotion(machine: Machine) -> None:
    """The reader that blocks recovery is disconnected. Other sessions continue."""
    ams = await machine.primary()
    # PostgreSQL itself would wait for the reader for ever.
    patient = (*SMALL, ("max_standby_streaming_delay", "-1"))
    fra = await machine.standby("fra", ams, parameters=patient)
    await ams.sql("CREATE TABLE bookings (id int)")
    there = "SELECT to_regclass('bookings') IS NOT NULL"
    await until(lambda: _told(fra, there), "it is there too")
    where = {"host": str(fra.config.socket_dir), "port": fra.config.port, "user": "postgres"}
    reader = await psycopg.AsyncConnection.connect(**where)
    other = await psycopg.AsyncConnection.connect(**where)
    try:
        await reader.execute("SELECT FROM bookings")
        await other.execute("SELECT FROM pg_database")
        await ams.sql("ALTER TABLE bookings ADD COLUMN guest text")
        waits = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted"
        await until(lambda: _told(fra, waits), "recovery waits for the reader")
        await ams.stop(signal.SIGKILL)
        await takes_over(fra)
        with pytest.raises(psycopg.OperationalError, match="terminating connection"):
            await reader.execute("SELECT 1")
        await other.execute("SELECT 1")
    finally:
        await reader.close()
        await other.close()


async def _told(node: Node, question: str) -> bool:
    return bool((await node.sql(question))[0][0])  # type: ignore[arg-type]


async def test_a_standby_says_that_its_primary_has_outgrown_it(machine: Machine) -> None:
    """It keeps streaming but stops replaying. If it were promoted now, it would shut down."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.stop()
    grown = tuple((name, "60" if name == "max_connections" else value) for name, value in SMALL)
    larger = machine.node("ams", parameters=grown)
    await larger.start(PostgresRole.PRIMARY)
    await until(lambda: outgrown(fra), "it has stopped to replay")
    await fra.stop()
    await fra.start(PostgresRole.STANDBY, larger)
    assert not await outgrown(fra)
    assert await fra.sql("SHOW max_connections") == [("60",)]


async def test_another_time_zone_does_not_make_another_postmaster(machine: Machine) -> None:
    """The proof of the sync names holds for one postmaster, identified by its start time."""
    ams = await machine.primary()
    await machine.standby("fra", ams)
    await ams.observe()
    await ams.sql("ALTER DATABASE postgres SET timezone TO 'Asia/Tokyo'")
    since = await ams.server.set_sync_names(("fra",))
    assert (await ams.observe()).sync_since == since


async def test_an_earlier_image_of_a_machine_is_not_rewound(machine: Machine) -> None:
    """pg_rewind finds nothing to undo, although its crash recovery has written conflicting WAL."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.stop(signal.SIGKILL)
    data, image = ams.config.data_dir, ams.config.data_dir.with_name("image")
    _copy(data, image)
    await ams.start(PostgresRole.PRIMARY)
    await ams.sql("CREATE TABLE bookings AS SELECT generate_series(1, 10000) AS id")
    everything = (await ams.observe()).position

    def has_it(seen: PostgresView) -> bool:
        return seen.position >= everything

    await fra.until("it has everything", has_it)
    await ams.stop(signal.SIGKILL)
    await takes_over(fra)
    shutil.rmtree(data)
    image.rename(data)
    with pytest.raises(PostgresCommandFailed, match="can't find where this node diverged"):
        await ams.server.rewind("fra")
    left = (await ams.observe()).data
    assert left is not None
    assert left.unfinished == "rewind", "so that a copy takes its place"


def _copy(source: Path, target: Path) -> None:
    shutil.copytree(source, target, symlinks=True)
    for path in (source, *source.rglob("*")):
        shutil.chown(target / path.relative_to(source), path.owner(), path.group())


async def test_a_rewind_that_is_refused_a_connection_touches_nothing(machine: Machine) -> None:
    """Clients may take all connections of a new primary. PUBLIC may also lack CONNECT."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.stop(signal.SIGKILL)
    await fra.server.promote()
    await fra.until("it is promoted", is_primary)
    await fra.sql("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
    await fra.server.prepare_primary(("ams",))
    await fra.sql("ALTER DATABASE postgres CONNECTION LIMIT 0")
    before = await ams.left()
    with pytest.raises(SourceNotReady, match="too many connections"):
        await ams.server.rewind("fra")
    assert await ams.left() == before
    await fra.sql("ALTER DATABASE postgres CONNECTION LIMIT -1")
    await ams.server.rewind("fra")
    await ams.start(PostgresRole.STANDBY, fra)


async def test_a_rewind_waits_for_the_source_to_grant_its_rights(machine: Machine) -> None:
    """The checkpoint comes before the grants, and a rewind that fails costs a clone."""
    ams = await machine.primary()
    await ams.sql("REVOKE ALL ON FUNCTION pg_stat_file(text, boolean) FROM flightmode_rewind")
    fra = await machine.standby("fra", ams)
    await ams.stop(signal.SIGKILL)
    await fra.server.promote()
    await fra.until("it is a primary", is_primary)
    await fra.server.checkpoint()
    rewinding = asyncio.create_task(ams.server.rewind("fra"))
    asked = (
        "SELECT 1 FROM pg_stat_activity WHERE usename = 'flightmode_rewind' AND query LIKE '%has_function_privilege%'"
    )
    await until(lambda: fra.sql(asked), "the rewind has asked for its rights")
    await fra.server.prepare_primary(("ams",))
    await rewinding
    await ams.start(PostgresRole.STANDBY, fra)


async def test_a_client_that_reads_slowly_is_left_alone(machine: Machine) -> None:
    """pg_dump to a busy disk is one. A `tcp_user_timeout` of five seconds would disconnect it."""
    ams = await machine.primary()
    await ams.sql("CREATE ROLE reader LOGIN PASSWORD 'secret'")
    where = {"host": ams.config.host, "port": ams.config.port, "dbname": "postgres"}
    with psycopg.connect(user="reader", password="secret", autocommit=True, **where) as client:
        rows = client.cursor().stream("SELECT repeat('x', 1000) FROM generate_series(1, 40000)")
        next(rows)
        await asyncio.sleep(6.5)
        assert sum(1 for _ in rows) == 39_999


async def test_nothing_stops_when_somebody_drops_the_database_postgres(machine: Machine) -> None:
    """Some people drop empty databases. `prepare_primary` recreates it, because many tools need it."""
    ams = await machine.primary()
    before = await ams.observe()
    assert before.prepared
    async with connections.local_connection(ams.config, database="template1") as tidy:
        await connections.fetch_rows(tidy, "DROP DATABASE postgres WITH (FORCE)", within_s=WAIT_S)
    seen = await ams.observe()
    assert seen.run is PostgresRunState.PRIMARY
    assert not seen.prepared
    await ams.server.probe_write()
    await ams.server.prepare_primary(("fra", "lhr"))
    assert (await ams.observe()).prepared
    async with connections.local_connection(ams.config, database="postgres") as home:
        # This would fail if we kept a connection to template1.
        await connections.fetch_rows(home, "CREATE DATABASE shop", within_s=WAIT_S)


async def test_a_database_postgres_that_takes_no_logins_is_opened(machine: Machine) -> None:
    ams = await machine.primary()
    async with connections.local_connection(ams.config, database="template1") as strict:
        closes = "ALTER DATABASE postgres WITH ALLOW_CONNECTIONS false"
        await connections.fetch_rows(strict, closes, within_s=WAIT_S)
    anew = PostgresServer(ams.config)
    try:
        assert (await ams.observe(anew)).run is PostgresRunState.PRIMARY
        await anew.prepare_primary(("fra", "lhr"))
        assert (await ams.observe(anew)).prepared
    finally:
        await anew.close()


async def test_a_refused_login_is_told_by_its_code_in_every_language(machine: Machine) -> None:
    ams = await machine.primary()
    with pytest.raises(ServerRefusedConnection) as refused:
        await connections.open_local(ams.config, database="nowhere")
    assert refused.value.sqlstate == "3D000"
    assert connections.login_refusal_reason(refused.value) == 'database "nowhere" does not exist'


async def test_a_database_that_hands_each_session_to_a_role_is_looked_at(machine: Machine) -> None:
    """Users do this so that one role owns all tables. That role can't see the standbys."""
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await ams.sql("ALTER DATABASE postgres SET role TO app")
    there = "SELECT count(*) > 0 FROM pg_db_role_setting WHERE setrole = 0"
    await until(lambda: _told(fra, there), "it is there too")
    for node, run in ((ams, PostgresRunState.PRIMARY), (fra, PostgresRunState.STANDBY)):
        anew = PostgresServer(node.config)
        try:
            assert (await node.observe(anew)).run is run
        finally:
            await anew.close()
    await ams.server.prepare_primary(("fra", "lhr"))


async def test_event_triggers_keep_no_primary_from_being_prepared(machine: Machine) -> None:
    """This audit trigger would fail in our sessions, whose search_path lacks its table."""
    ams = await machine.primary()
    await ams.sql("CREATE TABLE changes (what text)")
    await ams.sql(
        "CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS "
        "$$ BEGIN INSERT INTO changes VALUES (tg_tag); END $$"
    )
    await ams.sql("CREATE EVENT TRIGGER notes ON ddl_command_end EXECUTE FUNCTION note()")
    await ams.server.prepare_primary(("fra", "lhr"))
    assert (await ams.observe()).prepared


async def test_roles_that_somebody_has_locked_are_opened_again(machine: Machine) -> None:
    """Hardening guides recommend expiry dates for passwords, and no login for postgres."""
    ams = await machine.primary()
    assert (await ams.observe()).prepared
    await ams.sql("ALTER ROLE flightmode_replication VALID UNTIL '2020-01-01'")
    await ams.sql("DROP OWNED BY flightmode_rewind")
    await ams.sql("DROP ROLE flightmode_rewind")
    await ams.sql("ALTER ROLE postgres NOLOGIN")
    await ams.until("it is to be prepared anew", lambda seen: not seen.prepared, within_s=60.0)
    await ams.server.prepare_primary(("fra", "lhr"))
    assert (await ams.observe()).prepared
    await machine.standby("fra", ams)


async def test_the_role_postgres_comes_back_when_somebody_renames_it(machine: Machine) -> None:
    """The agent's open session creates the role again."""
    ams = await machine.primary()
    async with connections.local_connection(ams.config) as link:
        await ams.sql("CREATE ROLE admin SUPERUSER")
        await ams.sql("SET SESSION AUTHORIZATION admin; ALTER ROLE postgres RENAME TO owner")
        with pytest.raises(psycopg.OperationalError, match="does not exist"):
            await ams.sql("SELECT 1")
        await roles.restore_superuser_login(link, 5.0)
    await ams.server.prepare_primary(("fra", "lhr"))


async def test_a_password_of_app_that_was_changed_in_sql_stays(machine: Machine) -> None:
    """`prepare_primary` must not reset it, since it runs after each promotion and each agent restart."""
    ams = await machine.primary()
    await ams.sql("ALTER ROLE app PASSWORD 'of this month'")
    query = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'"
    changed = await ams.sql(query)
    await ams.server.prepare_primary(("fra", "lhr"))
    assert await ams.sql(query) == changed
    (ams.config.secrets_dir / "app").write_text("of the next month\n")
    await ams.server.prepare_primary(("fra", "lhr"))
    async with await psycopg.AsyncConnection.connect(ams.client()) as application:
        await application.execute("SELECT 1")
