"""After an import or an export, the owner gets the answers that the application got before."""

import asyncio
import subprocess
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from bench.harness.postgres_servers import Server, room
from flightmode.errors import CopyDiffers, ImportRefused, NotFollowing
from flightmode.model.monitoring.status import Status
from flightmode.operations import database_url_and_shell
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.exports.export import export_database
from flightmode.parts.imports.postgres.temporary_target_database import ImportTarget
from tests.integration.import_bed import Managed, over_ssh
from tests.integration.import_setup import _TOML, Bed, source  # noqa: F401
from tests.integration.postgres_server import FLAVOURS, Machine, installed
from tests.wait import until

# ruff: noqa: F811
pytestmark = [pytest.mark.integration, pytest.mark.slow]

SETTINGS = """
ALTER SYSTEM SET timezone = 'Europe/Berlin'
ALTER SYSTEM SET extra_float_digits = 0
ALTER DATABASE legacy SET pg_trgm.similarity_threshold = 0.9
ALTER DATABASE legacy SET search_path = "$user", "läden", public, ext
ALTER DATABASE legacy SET default_text_search_config = 'public.ours'
ALTER DATABASE legacy SET array_nulls = off
ALTER DATABASE legacy SET idle_in_transaction_session_timeout = '1h'
ALTER ROLE customer SET datestyle = 'German'
SELECT pg_reload_conf()
"""
SHOP = """
CREATE SCHEMA ext; CREATE SCHEMA "läden"; COMMENT ON SCHEMA ext IS 'ours';
CREATE EXTENSION pg_trgm SCHEMA ext; CREATE EXTENSION citext SCHEMA ext;
CREATE TEXT SEARCH CONFIGURATION public.ours (COPY = german);
CREATE FUNCTION "läden".day(timestamptz) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT $1::date';
CREATE FUNCTION public.sold(timestamptz) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT day($1)';
CREATE FUNCTION public.said(timestamptz) RETURNS text IMMUTABLE LANGUAGE plpgsql
  AS $$ BEGIN RETURN day($1) || ' ' || to_tsvector('Häuser')::text; END $$;
CREATE TABLE sales (id int PRIMARY KEY, at timestamptz, mail citext, tags int[], ratio float8,
  day date GENERATED ALWAYS AS (sold(at)) STORED CHECK (day = at::date));
CREATE INDEX ON sales (said(at)); CREATE INDEX ON sales (sold(at));
CREATE TABLE days (at timestamptz) PARTITION BY RANGE (sold(at));
CREATE TABLE old PARTITION OF days FOR VALUES FROM (MINVALUE) TO ('2026-01-01');
CREATE TABLE new PARTITION OF days FOR VALUES FROM ('2026-01-01') TO (MAXVALUE);
CREATE MATERIALIZED VIEW years AS SELECT extract(year FROM at)::int, said(at) FROM sales;
CREATE VIEW others AS SELECT id FROM sales WHERE mail IS DISTINCT FROM 'a@b'::citext;
CREATE DOMAIN amount AS int; CREATE TABLE debts (id int PRIMARY KEY, n amount[], note text);
CREATE TABLE keyless (n int); INSERT INTO keyless VALUES (-1);
INSERT INTO debts VALUES (1, '{-1}'); ALTER DOMAIN amount ADD CHECK (VALUE > 0) NOT VALID;
ALTER TABLE keyless ADD CONSTRAINT positive CHECK (n > 0) NOT VALID;
COMMENT ON CONSTRAINT positive ON keyless IS 'since today';
CREATE TABLE zones AS SELECT 7 AS rate;
CREATE FUNCTION public.rate() RETURNS int IMMUTABLE LANGUAGE sql AS 'TABLE zones';
CREATE TABLE bills (n int CHECK (n < coalesce(rate(), 0)),
  tax int GENERATED ALWAYS AS (n * rate()) STORED); INSERT INTO bills VALUES (1);
CREATE SCHEMA app; CREATE VIEW app.sales AS SELECT 0 AS id;
"""
SALE = """
INSERT INTO sales VALUES ({0}, '2026-01-01 00:30+01', 'A@B', ARRAY[1, NULL], 1 / 3.0::float8);
INSERT INTO days VALUES ('2026-01-01 00:30+01'); INSERT INTO keyless VALUES ({0});
UPDATE debts SET note = '{0}'; REFRESH MATERIALIZED VIEW years;
"""
ANSWERS = """
SELECT ARRAY(SELECT s::text FROM sales AS s ORDER BY id), ARRAY(SELECT y::text FROM years AS y),
  (SELECT count(*) FROM sales WHERE sold(at) = '2026-01-01'), (SELECT count(*) FROM new),
  (SELECT count(*) FROM sales WHERE said(at) = said('2026-01-01 00:30+01')),
  (SELECT tax FROM bills), ARRAY(TABLE others),
  'word' % 'words', ARRAY(SELECT d::text FROM debts AS d),
  (SELECT sum(n) FROM keyless), current_setting('idle_in_transaction_session_timeout'),
  ARRAY(SELECT concat(conname, convalidated, obj_description(oid)) FROM pg_constraint
    WHERE contype = 'c' AND oid > 16384 ORDER BY 1)
"""
PATHS = "SELECT proname FROM pg_proc WHERE proconfig IS NOT NULL AND oid > 16384 ORDER BY 1"
MAINTAIN = "ANALYZE sales; REINDEX TABLE sales; REFRESH MATERIALIZED VIEW years"


@pytest.fixture
async def bed(machine: Machine, source: Managed) -> Bed:
    node = await machine.primary()
    await node.sql("CREATE DATABASE shop OWNER app")
    await node.sql("ALTER ROLE app SET enable_seqscan = off; ALTER ROLE app SET jit = off")
    return Bed(source, node)


async def fill(source: Managed) -> None:
    source.server.sql(*SETTINGS.strip().split("\n"))
    await until(lambda: source.sql("SHOW timezone"), "the zone", equals=[("Europe/Berlin",)])
    source.sql(SHOP)
    source.sql(SALE.format(1))


async def list_obstacles(bed: Bed, owner: str = "app", **more: str) -> str:
    return " ".join((await bed.ask("plan", owner=owner, **more))["obstacles"])


@pytest.mark.parametrize("follows", [False, True])
async def test_users_expressions_run_under_the_settings_of_the_source(bed: Bed, follows: bool) -> None:
    await fill(bed.source)
    await bed.node.sql("ALTER ROLE app SET timezone = 'America/Lima'")
    bed.source.sql("ALTER DATABASE legacy SET shop.currency = 'EUR'", superuser=True)
    bed.source.sql("ALTER DATABASE legacy SET auto_explain.log_analyze = on", superuser=True)
    await bed.ask("import", follow=follows)
    if follows:
        bed.source.sql(SALE.format(2))
        await bed.ask("finish")
    assert bed.sql(ANSWERS) == bed.source.sql(ANSWERS)
    assert bed.sql("SHOW shop.currency") == [("EUR",)]
    assert "auto_explain.log_analyze was not copied" in str(bed.told)
    assert (await bed.ask("status"))["last"]["differing_views"] == []
    assert bed.sql(PATHS) == ([("said",), ("sold",)] if bed.node.config.pg_major >= 17 else [])
    bed.sql(MAINTAIN)
    assert bed.sql(ANSWERS) == bed.source.sql(ANSWERS)


async def test_rows_arrive_that_a_valid_check_would_refuse_now(bed: Bed) -> None:
    bed.source.sql(
        """CREATE TABLE zones AS SELECT 'eu' AS name;
        CREATE FUNCTION known(text) RETURNS bool LANGUAGE sql AS 'SELECT $1 IN (TABLE zones)';
        CREATE TABLE a (zone text CHECK (known(zone)), id int PRIMARY KEY) PARTITION BY HASH (id);
        CREATE TABLE a0 PARTITION OF a FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE TABLE offers (ends timestamptz CHECK (ends >= now()));
        INSERT INTO a VALUES ('eu', 1); INSERT INTO offers VALUES (now());
        CREATE MATERIALIZED VIEW stale AS SELECT count(*) FROM zones;
        INSERT INTO zones VALUES ('us')"""
    )
    bed.source.sql("CREATE EXTENSION earthdistance CASCADE", superuser=True)
    bed.source.sql("CREATE INDEX ON a USING gist (ll_to_earth(id, id))")
    done = await bed.ask("import", jobs=1, extensions=["earthdistance"])
    unproven = "SELECT conname FROM pg_constraint WHERE NOT convalidated"
    assert bed.sql(unproven) == [("offers_ends_check",)]
    assert "offers_ends_check, so it is now NOT VALID" in str(bed.told)
    last = (await bed.ask("status"))["last"]
    assert done["differing_views"] == last["differing_views"] == ["public.stale"]


async def test_a_generated_column_that_gets_another_value_stops_the_import(bed: Bed) -> None:
    function = "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT {}';"
    bed.source.sql(
        function.format(1) + "CREATE TABLE t (x int, n int GENERATED ALWAYS AS (f(x)) STORED);"
        "INSERT INTO t DEFAULT VALUES;" + function.format(2)
    )
    with pytest.raises(CopyDiffers, match=r"generated columns of public\.t "):
        await bed.ask("import")
    bed.source.sql("UPDATE t SET x = x")
    await bed.ask("import")


async def test_what_depends_on_the_roles_name_is_refused_until_the_owner_has_it(bed: Bed) -> None:
    bed.source.sql(
        """CREATE TABLE notes (id int PRIMARY KEY, author name DEFAULT current_user
          CHECK (author = current_user));
        INSERT INTO notes VALUES (1); CREATE POLICY ours ON notes TO customer USING (true);
        ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM notes;
        CREATE SCHEMA customer; CREATE VIEW customer.mine AS SELECT 7;
        CREATE FUNCTION public.f() RETURNS int LANGUAGE sql SET search_path FROM CURRENT
          AS 'TABLE mine'; ALTER ROLE customer SET timezone = 'Asia/Tokyo'"""
    )
    bed.source.sql("CREATE ROLE admin LOGIN SUPERUSER PASSWORD 'x'", superuser=True)
    admin = bed.source.url.replace("customer@", "admin:x@")
    await bed.node.sql("CREATE ROLE customer LOGIN; GRANT customer TO app")
    assert "These policies" not in await list_obstacles(bed, source=admin)
    await bed.node.sql("REVOKE customer FROM app")
    found = await list_obstacles(bed, source=admin)
    for each in ("default public.notes.author", "ours on public.notes", "function public.f()"):
        assert each in found
    assert 'databases.shop.owner = "customer"' in found
    with pytest.raises(ImportRefused):
        await bed.ask("import", source=admin)
    await bed.ask("import", source=admin, owner="customer", follow=True)
    bed.source.sql("INSERT INTO notes VALUES (2); REFRESH MATERIALIZED VIEW total")
    await bed.ask("finish")
    await bed.node.sql("GRANT customer TO app; ALTER ROLE app SET role = customer")
    asked = "SELECT count(*), f(), (TABLE total), current_setting('timezone') FROM notes"
    assert bed.sql(asked) == bed.source.sql(asked) == [(2, 7, 2, "Asia/Tokyo")]


async def test_any_change_of_the_schema_or_an_older_release_stops_the_finish(bed: Bed) -> None:
    bed.source.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE VIEW v AS TABLE t")
    await bed.follow()
    changes = {
        "ALTER VIEW v SET (security_invoker)": "ALTER VIEW v RESET (security_invoker)",
        "COMMENT ON COLUMN t.id IS 'x'": "COMMENT ON COLUMN t.id IS NULL",
        'CREATE COLLATION c FROM "C"': "DROP COLLATION c",
        "ALTER ROLE customer SET timezone = 'Asia/Tokyo'": "ALTER ROLE customer RESET timezone",
    }
    for change, back in changes.items():
        bed.source.sql(change)
        with pytest.raises(NotFollowing, match="schema has changed"):
            await bed.ask("finish")
        bed.source.sql(back)
    assert await bed.problems() == ""
    target = ImportTarget(bed.node.config)
    (record,) = await target.list_open_imports()
    await target.save_record(replace(record, definitions={"public.t": "0123456789ab"}))
    assert "an older release" in await bed.problems()
    with pytest.raises(NotFollowing, match="an older release"):
        await bed.ask("finish")
    await bed.ask("abort")
    assert await bed.is_clean()


PROVIDER = (
    "CREATE SCHEMA ext; GRANT USAGE ON SCHEMA ext TO PUBLIC",
    "CREATE EXTENSION pg_trgm SCHEMA ext; CREATE EXTENSION citext SCHEMA ext",
    "ALTER ROLE tenant SET timezone = 'America/Lima'; ALTER ROLE tenant SET enable_seqscan = off",
    "ALTER ROLE tenant SET jit = off; ALTER DATABASE d SET shop.currency = 'EUR'",
)
FORCED = """
ALTER TABLE sales ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY "TO me" ON sales FOR ALL TO app USING (mail <> 'it''s; TO x');
"""


async def test_an_export_gives_the_same_answers_where_a_provider_owns_the_extensions(
    bed: Bed, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def status_of(_: object) -> Status:
        return Status(writes="ams")

    monkeypatch.setattr(database_url_and_shell, "fetch_status", status_of)
    await fill(bed.source)
    bed.source.sql("ALTER DATABASE legacy SET shop.currency = 'EUR'", superuser=True)
    await bed.ask("import")
    bed.sql(FORCED)
    node, path, dump = bed.node.config, machine.base / "flightmode.toml", machine.base / "shop.sql"
    path.write_text(_TOML.format(node=node, tls=str(node.tls_dir is not None).lower()))
    async with over_ssh(path):
        await export_database(load_cluster_dir(path), "shop", dump, bed.told.append, overwrite=False)
    for major in {str(node.pg_major), "18"}:
        if installed(major):
            await asyncio.to_thread(_load_and_compare, bed, dump, FLAVOURS[major].bin_dir)


def _load_and_compare(bed: Bed, dump: Path, bin_dir: Path) -> None:
    with room("fm-stock-") as base:
        stock = Server(base, "stock", bin_dir=bin_dir)
        stock.create()
        stock.start()
        try:
            stock.sql(
                "CREATE ROLE tenant LOGIN",
                "CREATE DATABASE d OWNER tenant TEMPLATE template0 ENCODING UTF8 LOCALE 'C.UTF-8'",
            )
            with stock.connect(dbname="d") as link:
                link.execute(";".join(PROVIDER).encode())
            url = f"postgres://tenant@127.0.0.1:{stock.port}/d"
            subprocess.run([bin_dir / "psql", "-Xq", "-vON_ERROR_STOP=1", "-f", dump, url], check=True)
            with psycopg.connect(url, autocommit=True) as link:
                assert link.execute(ANSWERS.encode()).fetchall() == bed.sql(ANSWERS)
                link.execute(MAINTAIN.encode())
                assert link.execute(ANSWERS.encode()).fetchall() == bed.sql(ANSWERS)
        finally:
            stock.stop(immediate=True)
