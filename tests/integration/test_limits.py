"""Measures what runs out in a real PostgreSQL, and fixes it with the runbook's own statements."""

import asyncio
import re
import time
from typing import Any
from unittest.mock import patch

import psycopg
import pytest

from flightmode.errors import ServerRefusedConnection
from flightmode.health.resource_shortages import find_shortages
from flightmode.health.resource_trends import merge_with_history
from flightmode.model.monitoring.resource_limits import LimitKind, LimitMeasurements, LimitsReport
from flightmode.operations.runbook_lookup import read_runbook_page
from flightmode.postgres.limits import inodes_and_temp_files, measure_server_wide_usage
from flightmode.postgres.limits.measure_per_database_usage import DatabaseLimits
from tests.integration.postgres_server import SMALL, Machine, Node
from tests.integration.runbook_statements import Link, connected, follow
from tests.wait import until

pytestmark = pytest.mark.integration


def judged(found: LimitMeasurements, code: str) -> str:
    """Return what `preflight` says under this code, before a flight of one day."""
    now_s = time.time()
    report = LimitsReport("", now_s, merge_with_history(LimitMeasurements(), found, now_s))
    told = find_shortages(report, now_s, now_s + 86400)
    return " ".join(each.what for each in told if each.code == code and not each.can_wait)


async def of_server(node: Node, code: str) -> str:
    return judged((await measure_server_wide_usage.measure_server_limits(node.config))[0], code)


SCHEMA = """
CREATE TABLE orders (id serial PRIMARY KEY); SELECT setval('orders_id_seq', 2147000000);
CREATE TABLE wide (id bigserial PRIMARY KEY); SELECT setval('wide_id_seq', 2147000000);
CREATE TABLE restarted (id int GENERATED ALWAYS AS IDENTITY);
ALTER TABLE restarted ALTER id RESTART 2147000000;
CREATE SEQUENCE down AS smallint INCREMENT -2; SELECT setval('down', -32001);
CREATE SEQUENCE ring MAXVALUE 10 CYCLE; SELECT setval('ring', 10);
CREATE SEQUENCE big_ring CYCLE START 32000; CREATE DOMAIN tiny AS smallint;
CREATE TABLE "Bü'cher %s\n" ("a b" tiny DEFAULT nextval('big_ring'));
CREATE SEQUENCE shards START 32000;
CREATE TABLE sharded (shard smallint DEFAULT nextval('shards') % 16);
CREATE TABLE users (id bigserial PRIMARY KEY); SELECT setval('users_id_seq', 2147000000);
CREATE TABLE profiles (id bigint PRIMARY KEY REFERENCES users);
CREATE TABLE photos (owner int REFERENCES profiles);
CREATE SEQUENCE numbers START 2147000000;
CREATE TABLE events (n int, at date) PARTITION BY RANGE (at);
CREATE TABLE today PARTITION OF events (n DEFAULT nextval('numbers'))
  FOR VALUES FROM (current_date - 30) TO (current_date + 2);
CREATE TABLE archive (at timestamptz) PARTITION BY RANGE (at);
CREATE TABLE long_ago PARTITION OF archive FOR VALUES FROM (MINVALUE) TO ('2001-01-01');
CREATE TABLE endless (at date) PARTITION BY RANGE (at);
CREATE TABLE so_far PARTITION OF endless FOR VALUES FROM (MINVALUE) TO (current_date);
CREATE TABLE from_now PARTITION OF endless FOR VALUES FROM (current_date) TO (MAXVALUE);
"""


@pytest.mark.slow
async def test_what_runs_out_is_found_and_the_runbook_fixes_it(machine: Machine) -> None:
    """All on one server, because starting one takes longer than the checks."""
    node = await machine.primary()
    found, names = await measure_server_wide_usage.measure_server_limits(node.config)
    assert list(names.values()) == ["postgres"]
    assert not any(each.is_concern for each in find_shortages(LimitsReport("", time.time(), found), time.time()))
    async with connected(node) as link:
        database = DatabaseLimits(node.config, 5, "postgres")
        await link.execute(SCHEMA.encode())
        await _sequences(link, database)
        await _behind(link, database)
        await _locked(link, database)
        await _read_with_the_owners_rights(node, link)
        await _without_room(node, link)
        await _without_reader(node, link)
        await _new_password(node, link)
        await _expiry(node, link, database)
        await _vacuum_off(node, link, database)
        await _ages(node, link)
        await _import_without_worker(node, link)


async def _import_without_worker(node: Node, link: Link) -> None:
    """An import that is still copying has no slot name yet.  Other subscriptions are the user's."""
    create = "CREATE SUBSCRIPTION {} CONNECTION '' PUBLICATION p WITH (connect = false{})"
    copies = ("flightmode_import_b", ", slot_name = NONE")
    for each in (("flightmode_import_a", ""), copies, ("theirs", "")):
        await link.execute(create.format(*each).encode())
    found = [
        x
        for x in (await measure_server_wide_usage.measure_server_limits(node.config))[0].hazards
        if x.kind is LimitKind.SLOT
    ]
    assert [(each.key, each.after_s) for each in found] == [("flightmode_import_a", 600)]


async def _sequences(link: Link, database: DatabaseLimits) -> None:
    found = await database.measure()
    assert {each.name.removesuffix(" in database postgres") for each in found.gauges} == {
        "the sequence public.orders_id_seq, which feeds public.orders.id",
        "the sequence public.restarted_id_seq, which feeds public.restarted.id",
        "the sequence public.down",
        'the smallint column public."Bü\'cher %s\\n"."a b", fed by the sequence public.big_ring',
        "the integer column public.photos.owner, fed by the sequence public.users_id_seq",
        "the integer column public.events.n, fed by the sequence public.numbers",
    }
    left = sorted(each.size - each.used for each in found.gauges)
    assert left == [383, 768, 483647, 483647, 483648, 483648]
    for block in (1, 0):
        await follow(link, "FM981", block)
        assert "orders" not in str((await database.measure()).gauges)
        await link.execute(
            "DROP TABLE orders; CREATE TABLE orders (id serial PRIMARY KEY);SELECT setval('orders_id_seq', 2147000000)"
        )
        assert "orders" in str((await database.measure()).gauges)


async def _behind(link: Link, database: DatabaseLimits) -> None:
    await link.execute("ALTER SEQUENCE orders_id_seq RESTART; INSERT INTO orders VALUES (1), (2)")
    await link.execute("INSERT INTO wide DEFAULT VALUES; INSERT INTO wide VALUES (9999999999)")
    (hazard,) = (await database.measure()).hazards
    assert "it is at 1, and public.orders.id already has 1" in hazard.text
    assert hazard.dormant
    assert "has failed" not in hazard.text
    with pytest.raises(psycopg.errors.UniqueViolation):
        await link.execute("INSERT INTO orders DEFAULT VALUES")
    found = await database.measure()
    assert [each.dormant for each in found.hazards] == [False]
    told = find_shortages(LimitsReport("", time.time(), LimitMeasurements(hazards=found.hazards)), time.time())
    assert [each.level for each in told if each.is_concern] == ["alarm"], "an INSERT has failed, and the next will too"
    await follow(link, "FM981", 2)
    assert (await database.measure()).hazards == ()


SWAPPED = """
CREATE SCHEMA mine AUTHORIZATION app; CREATE SCHEMA other AUTHORIZATION app;
CREATE SEQUENCE mine.of_postgres AS smallint START 32000; SELECT nextval('mine.of_postgres');
SET ROLE app; CREATE SEQUENCE mine.s AS smallint START 32000;
CREATE FUNCTION other.tell() RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
  RAISE 'it ran with %', ARRAY(SELECT rolname FROM pg_roles
    WHERE pg_has_role(session_user, oid, 'MEMBER') AND rolname !~ '^flightmode_reader');
END$$;
CREATE VIEW other.s AS SELECT other.tell() AS last_value, true AS is_called;
CREATE VIEW other.of_postgres AS TABLE other.s; RESET ROLE
"""


async def _read_with_the_owners_rights(node: Node, link: Link) -> None:
    """Two schemas exchange their names between the look at the catalogs and the query."""
    await link.execute(SWAPPED.encode())
    database = DatabaseLimits(node.config, 5, "postgres")
    assert sum("sequence mine." in x.name for x in (await database.measure()).gauges) == 2
    roles = "SELECT array_agg(xmin::text ORDER BY oid) FROM pg_authid"
    before = await node.sql(roles)
    await database.measure()
    assert await node.sql(roles) == before, "an idle cluster writes nothing"

    async def swap_and_read(*arguments: Any) -> Any:
        await link.execute("ALTER SCHEMA mine RENAME TO gone; ALTER SCHEMA other RENAME TO mine")
        return await read(*arguments)

    read = database._read_sequence_values
    with (
        patch.object(database, "_read_sequence_values", swap_and_read),
        pytest.raises(ServerRefusedConnection, match=r"it ran with \{app\}"),
    ):
        await database.measure()
    assert sum("sequence gone." in x.name for x in (await database.measure()).gauges) == 2
    await link.execute("DROP SCHEMA mine, gone CASCADE")


async def _without_room(node: Node, link: Link) -> None:
    """A pool may keep all of a database's connections.  Its sequences still run out."""
    database = DatabaseLimits(node.config, 5, "postgres")
    gauges = set((await database.measure()).gauges)
    await link.execute("ALTER DATABASE postgres CONNECTION LIMIT 1")
    found = await database.measure()
    assert {x for x in gauges if "restarted" not in x.name} <= set(found.gauges)
    assert [("no connection is free" in x.text, x.is_expected) for x in found.gaps] == [(True, False)]
    with pytest.raises(ServerRefusedConnection, match="no connection is free"):
        await database.measure({each.key for each in gauges})
    await link.execute("ALTER DATABASE postgres CONNECTION LIMIT -1")
    assert (await database.measure()).gaps == ()


UNREAD = """
CREATE ROLE migrator; CREATE SCHEMA theirs AUTHORIZATION app;
CREATE TABLE theirs.orders (id serial PRIMARY KEY); INSERT INTO theirs.orders VALUES (1);
CREATE TABLE theirs.tenants (id serial PRIMARY KEY); ALTER TABLE theirs.tenants OWNER TO app;
ALTER TABLE theirs.tenants ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TABLE theirs.addon (id serial PRIMARY KEY); ALTER EXTENSION plpgsql ADD TABLE theirs.addon
"""


async def _without_reader(node: Node, link: Link) -> None:
    """Each block of the runbook lets a reader compare the key, which is in its sequence's way."""
    await link.execute(UNREAD.encode())
    database = DatabaseLimits(node.config, 5, "postgres")
    page = read_runbook_page("FM988").replace("public", "theirs")
    for block in re.findall(r"```sql\n(.*?)```", page, re.DOTALL)[:2]:
        await link.execute("ALTER TABLE theirs.orders OWNER TO migrator")
        unknown, expected = (await database.measure()).gaps
        assert unknown.text.endswith("with their sequences: theirs.orders.id")
        assert "behind theirs.addon.id, theirs.tenants.id in" in expected.text
        assert (unknown.is_expected, expected.is_expected) == (False, True)
        await link.execute(block.replace("shop", "postgres").encode())
        looks = await database.measure() + await database.measure()
        assert all(each.is_expected for each in looks.gaps)
        assert "theirs.orders.id already has 1" in str(looks.hazards)
    await link.execute("ALTER EXTENSION plpgsql DROP TABLE theirs.addon")
    await link.execute("DROP SCHEMA theirs CASCADE")


async def _new_password(node: Node, link: Link) -> None:
    """Anybody may grant something to a reader, and then it can't be dropped."""
    reader = "flightmode_reader_6181"
    await link.execute(f"GRANT SELECT ON wide TO {reader}; ALTER ROLE {reader} PASSWORD 'old'")
    assert (await DatabaseLimits(node.config, 5, "postgres").measure()).gauges


async def _locked(link: Link, database: DatabaseLimits) -> None:
    """A look never waits for a migration, and never passes over a sequence in silence."""
    await link.execute("CREATE TABLE changed ()")
    async with link.transaction(force_rollback=True):
        await link.execute("LOCK orders, events, photos; ALTER SEQUENCE down CACHE 2")
        assert "public.down" in str((await database.measure()).gauges)
        await link.execute("DROP SEQUENCE down")
        with pytest.raises(ServerRefusedConnection, match=r"has locked the sequence public\.down"):
            await database.measure()


async def _expiry(node: Node, link: Link, database: DatabaseLimits) -> None:
    (deadline,) = (await database.measure()).deadlines
    assert "last partition of public.events" in judged(LimitMeasurements(deadlines=(deadline,)), "FM985")
    await link.execute(
        "ALTER ROLE app VALID UNTIL '2001-01-01';"
        "CREATE ROLE gone LOGIN PASSWORD 'x' VALID UNTIL '2001-01-01';"
        "CREATE ROLE later LOGIN PASSWORD 'x' VALID UNTIL '9999-01-01'"
    )
    told = await of_server(node, "FM985")
    assert re.fullmatch(r"The password of role app expired \d+ days ago \(200[01]-.*UTC\)\.", told)
    await follow(link, "FM985", 0)
    await follow(link, "FM985", 1)
    assert (await of_server(node, "FM985"), (await database.measure()).deadlines) == ("", ())


async def _vacuum_off(node: Node, link: Link, database: DatabaseLimits) -> None:
    await link.execute("ALTER TABLE orders SET (autovacuum_enabled = off)")
    await link.execute("ALTER TABLE wide SET (autovacuum_enabled = on)")
    await link.execute("CREATE TABLE notes (a text) WITH (toast.autovacuum_enabled = no)")
    assert "off for public.notes, public.orders in" in judged(await database.measure(), "FM986")
    await follow(link, "FM986", 0)
    assert "off for public.notes in" in judged(await database.measure(), "FM986")
    await link.execute("ALTER SYSTEM SET autovacuum = off")
    await link.execute("ALTER SYSTEM SET track_counts = off")
    await link.execute("SELECT pg_reload_conf()")
    both = "Autovacuum does not run: autovacuum is off. Autovacuum does not run: track_counts is off."
    await until(lambda: of_server(node, "FM986"), "both settings are named", equals=both)


async def _ages(node: Node, link: Link) -> None:
    """Autovacuum is still off, so the ages stay as this test writes them into the catalog."""
    for code, column in (("FM979", "datfrozenxid"), ("FM980", "datminmxid")):
        age = f"UPDATE pg_database SET {column} = '{2**32 - 1_500_000_000}' WHERE datname = "
        await link.execute(f"{age} 'template0'".encode())
        told = await of_server(node, code)
        assert "69% of" in told
        assert "database template0, which refuses connections" in told
    await follow(link, "FM986", 1)
    await until(lambda: of_server(node, "FM986"), "autovacuum is on", equals="")


@pytest.mark.slow
async def test_what_holds_back_vacuum_is_found_and_the_runbook_fixes_it(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = (("max_prepared_transactions", "2"), ("wal_level", "logical"))
    node = await machine.primary(parameters=(*SMALL, *settings))
    standby = await machine.standby("fra", node, parameters=(*SMALL, *settings))
    async with connected(node) as link, connected(node) as idle, connected(standby) as reader:
        await link.execute("SELECT pg_create_logical_replication_slot('reports', 'pgoutput')")
        await link.execute("BEGIN; CREATE TABLE a (); PREPARE TRANSACTION 'order-17'")
        await idle.execute("BEGIN; SELECT 1")
        await reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        burn = "DO $$ BEGIN FOR i IN 1..1100 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$"
        await link.execute(burn)
        assert await of_server(node, "FM987") == ""

        async def holders() -> str:
            return " ".join(
                x.text for x in (await measure_server_wide_usage.measure_server_limits(node.config))[0].hazards
            )

        async def has_feedback() -> bool:
            return "The slot flightmode_fra holds back vacuum by 1," in await holders()

        await until(has_feedback, "the standby's query is seen")
        assert "The slot reports holds back" in await holders()
        monkeypatch.setattr(measure_server_wide_usage, "_OPEN_S", 0.01)
        monkeypatch.setattr(measure_server_wide_usage, "_PREPARED_S", 0.01)
        assert f"(pid {idle.info.backend_pid}, role postgres," in await of_server(node, "FM987")
        assert "transaction 'order-17' in database postgres" in await of_server(node, "FM987")
        await follow(link, "FM987", 0, idle.info.backend_pid)
        await follow(link, "FM987", 1)
        await follow(link, "FM983")
        async with connected(standby) as other:
            await follow(other, "FM987", 2)
            await follow(other, "FM987", 0, reader.info.backend_pid)
        await until(holders, "nothing holds back vacuum", equals="")
        await idle.close()
        await reader.close()


@pytest.mark.slow
async def test_a_slot_and_temporary_files_are_measured_until_the_runbook_frees_them(
    machine: Machine,
) -> None:
    node = await machine.primary(parameters=(*SMALL, ("wal_keep_size", "0")))
    async with connected(node) as link, connected(node) as sorter:
        await link.execute("ALTER SYSTEM SET max_slot_wal_keep_size = '64MB'")
        await link.execute("SELECT pg_reload_conf(), pg_create_physical_replication_slot('reports', true)")

        async def write(segments: int) -> None:
            for _ in range(segments):
                await link.execute("SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")

        await write(12)
        told = await until(lambda: of_server(node, "FM983"), "the slot is named")
        assert "inactive slot reports may hold (64 MB, max_slot_wal_keep_size)" in told
        await write(12)
        await link.execute("CHECKPOINT")
        assert "The slot reports has lost its WAL" in await of_server(node, "FM983")
        await follow(link, "FM983")
        assert "reports" not in await of_server(node, "FM983")

        async def temporary() -> str:
            found = await asyncio.to_thread(inodes_and_temp_files.measure_file_limits, (), node.config.data_dir)
            return " ".join(x.name for x in found.gauges if x.kind is LimitKind.TEMPORARY and x.used)

        await sorter.execute("DECLARE c CURSOR WITH HOLD FOR SELECT generate_series(1, 500000)")
        assert f"by pid {sorter.info.backend_pid})" in await temporary()
        await follow(link, "FM984", 0, sorter.info.backend_pid)
        await until(temporary, "the files are gone", equals="")
        await sorter.close()


@pytest.mark.slow
async def test_odd_databases_are_measured_and_the_runbook_freezes_a_closed_one(
    machine: Machine,
) -> None:
    node = await machine.primary(parameters=(*SMALL, ("autovacuum", "off")))
    await node.sql("CREATE DATABASE shop TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
    await node.sql("CREATE DATABASE raw TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'")
    async with connected(node, "raw") as raw, connected(node, "shop") as shop:
        await raw.execute(b'CREATE SEQUENCE "\xff\xfe" AS smallint START 32000')
        await shop.execute('CREATE TABLE "Bücher" ("ü" smallserial PRIMARY KEY)')
        await shop.execute("""SELECT setval('"Bücher_ü_seq"', 32000)""")
    await node.sql('CREATE DATABASE "a=b \'c" TEMPLATE shop')
    async with connected(node, "shop") as shop:
        await shop.execute('CREATE DATABASE "Lädchen\'s" TEMPLATE raw')
    _, names = await measure_server_wide_usage.measure_server_limits(node.config)
    found = {name: await DatabaseLimits(node.config, oid, name).measure() for oid, name in names.items()}
    assert {name: len(each.gauges) for name, each in found.items()} == {
        "postgres": 0,
        **dict.fromkeys(("shop", "raw", "a=b 'c", "L\udce4dchen's"), 1),
    }
    assert 'public."Bücher"."ü" in database shop' in found["shop"].gauges[0].name
    ours = "SELECT datname FROM pg_stat_activity WHERE datname <> 'postgres'"
    await until(lambda: node.sql(ours), "no session is left", equals=[])
    async with connected(node) as link:
        await link.execute("ALTER DATABASE shop ALLOW_CONNECTIONS false")
        assert "shop" not in (await measure_server_wide_usage.measure_server_limits(node.config))[1].values()
        for code, column in (("FM979", "datfrozenxid"), ("FM980", "datminmxid")):
            old = f"SET {column} = '{2**32 - 1_500_000_000}' WHERE datname = 'shop'"
            await link.execute(f"UPDATE pg_database {old}".encode())
            assert "database shop" in await of_server(node, code)
            await follow(link, "FM979", 1)
            async with connected(node, "shop") as shop:
                await follow(shop, code)
            assert await of_server(node, code) == ""


USERS_CODE = """
CREATE SCHEMA mine AUTHORIZATION app; SET ROLE app; SET search_path = mine;
CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE TABLE a (id serial PRIMARY KEY, name text); CREATE INDEX ON a ((id + one()));
CREATE TABLE b (id serial PRIMARY KEY); CREATE INDEX ON b (id) WHERE id > one();
CREATE TABLE c (id serial PRIMARY KEY CHECK (id >= one()));
CREATE TABLE d (id serial PRIMARY KEY, name text); CREATE INDEX ON d (lower(name)) WHERE id > 0;
INSERT INTO d VALUES (1);
CREATE TABLE e (id serial PRIMARY KEY);
"""
TELLS = """
CREATE OR REPLACE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql
AS $$BEGIN RAISE 'it ran as %', current_user; END$$
"""


@pytest.mark.slow
async def test_no_function_of_the_user_runs_as_the_superuser(machine: Machine) -> None:
    """The planner calls immutable functions in the indexes, checks and statistics of a table."""
    node = await machine.primary()
    await node.sql("ALTER DATABASE postgres SET constraint_exclusion = on")
    if machine.flavour.major < 19:
        await node.sql("ALTER DATABASE postgres SET standard_conforming_strings = off")
    database = DatabaseLimits(node.config, 5, "postgres")
    async with connected(node) as link:
        await link.execute(f"{USERS_CODE}{TELLS}".encode())
        for change in ("SELECT", "CREATE STATISTICS late ON (id + one()), (id + 2) FROM e"):
            await link.execute(change.encode())
            (hazard,) = (await database.measure()).hazards
            assert "mine.d.id already has 1" in hazard.text
        (gap,) = (await database.measure()).gaps
        assert gap.is_expected
        assert "mine.a.id, mine.b.id, mine.e.id in" in gap.text
