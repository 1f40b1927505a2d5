"""What keeps an import from losing rows or harming its source.

Each comparison opens many sessions, so the core tier's guards share one import.
"""

from typing import Any
from unittest.mock import AsyncMock

import psycopg
import pytest

from flightmode.errors import CopyDiffers, ImportFailed, ImportOpen, ImportRefused, NotFollowing, SourceNotCleaned
from flightmode.operations.local.progress_events import News
from flightmode.parts.imports.operations import live_import_cutover
from flightmode.parts.imports.operations.dispatch_import_request import perform_request
from flightmode.parts.imports.operations.steps import ImportSteps
from flightmode.parts.imports.postgres.connections import open_source_session
from flightmode.parts.imports.postgres.dump_archive import ImportDumpArchive
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource
from flightmode.parts.imports.postgres.source_inspection import inspect_source
from flightmode.parts.imports.postgres.subscription import ImportSubscription
from flightmode.parts.imports.postgres.temporary_target_database import ImportTarget
from tests.integration.import_bed import Managed
from tests.integration.import_setup import OURS, Bed, source  # noqa: F401
from tests.integration.postgres_server import Machine
from tests.wait import until

# ruff: noqa: F811
pytestmark = pytest.mark.integration

SHOP = """
CREATE TABLE orders (id serial PRIMARY KEY, n int); INSERT INTO orders (n) VALUES (1);
ALTER TABLE orders ADD kind text CHECK (kind IN ('USER', 'ADMIN'));
CREATE TABLE keyless AS SELECT 1 AS n;
CREATE TABLE deferred (n int PRIMARY KEY DEFERRABLE); INSERT INTO deferred VALUES (1);
CREATE UNLOGGED TABLE cache (n int PRIMARY KEY);
CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM orders; SELECT lo_from_bytea(7001, 'a');
ALTER TABLE orders ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON orders USING (n < 9);
ALTER DATABASE legacy SET timezone = 'Asia/Tokyo';
CREATE FUNCTION zone() RETURNS text IMMUTABLE LANGUAGE sql AS
  $$SELECT current_setting('timezone')$$;
CREATE FUNCTION here() RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT zone()';
SET timezone = 'Asia/Tokyo'; ALTER TABLE orders ADD zone text GENERATED ALWAYS AS (here()) STORED;
CREATE TABLE old AS SELECT 0 AS n; ALTER TABLE old ADD CHECK (n > 0) NOT VALID;
"""
CHANGES = """
INSERT INTO orders (n) VALUES (2); UPDATE keyless SET n = 2; UPDATE deferred SET n = 2;
INSERT INTO cache VALUES (2); SELECT lo_put(7001, 0, 'b'); INSERT INTO old VALUES (1);
"""
ALL = """
SELECT ARRAY(SELECT o::text FROM orders AS o ORDER BY id), ARRAY(TABLE keyless),
  ARRAY(TABLE deferred), ARRAY(TABLE cache), lo_get(7001), current_setting('timezone'),
  (SELECT last_value FROM orders_id_seq), ARRAY(SELECT qual FROM pg_policies),
  ARRAY(SELECT tablename FROM pg_tables WHERE rowsecurity), ARRAY(TABLE old),
  (SELECT proconfig FROM pg_proc WHERE proname = 'here'),
  (SELECT count(*) FROM pg_constraint WHERE NOT convalidated)
"""
IS_READ = "SELECT active FROM pg_replication_slots"
APPLIES = """
SELECT subsynccommit, rolsuper FROM pg_subscription JOIN pg_roles AS r ON r.oid = subowner
"""


@pytest.fixture
async def bed(machine: Machine, source: Managed, monkeypatch: pytest.MonkeyPatch) -> Bed:
    monkeypatch.setattr(live_import_cutover, "_POLL_S", 0.02)
    node = await machine.primary()
    await node.sql("CREATE DATABASE shop OWNER app")
    source.sql(SHOP)
    return Bed(source, node)


@pytest.mark.slow
async def test_an_import_ends_only_with_a_copy_that_equals_its_quiet_source(bed: Bed) -> None:
    await _a_plain_import_refuses_a_table_that_its_snapshot_sees_empty(bed)
    await bed.ask("import", follow=True)
    assert ("orders",) in bed.source.sql("SELECT tablename FROM pg_publication_tables")
    # A commit that only our primary has must not let the source forget it.
    assert await bed.node.sql(APPLIES) == [("on", False)]
    with pytest.raises(ImportOpen):
        await bed.ask("import")
    async with open_source_session(ImportSource.parse(bed.source.url_with_password)) as link:
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            await link.execute("DELETE FROM public.orders")
    # The source would refuse these updates if a table without a usable key were published.
    bed.source.sql(CHANGES)

    await _status_names_each_problem(bed)
    await _finish_refuses_before_it_compares(bed)
    await _finish_refuses_a_write_during_the_comparison(bed)
    await _finish_refuses_a_copy_with_another_value(bed)

    done = await bed.ask("finish")
    assert (done["state"], done["differing_views"]) == ("finished", ["public.total"])
    assert bed.sql(ALL) == bed.source.sql(ALL)
    assert bed.sql("TABLE total") == [(2,)]
    assert await bed.is_clean()


MEDDLER = """
CREATE FUNCTION meddle(how text, n int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
  RETURN coalesce(public.change(how), 'unchanged');
EXCEPTION WHEN insufficient_privilege THEN RETURN 'unchanged';
END$$;
CREATE FUNCTION change(how text) RETURNS text LANGUAGE plpgsql AS $$DECLARE one name; BEGIN
  FOR one IN SELECT subname FROM pg_subscription LOOP
    EXECUTE format('ALTER SUBSCRIPTION %I %s', one, how); RETURN 'changed';
  END LOOP;
  RETURN NULL;
END$$;
CREATE TABLE meddling (n int PRIMARY KEY,
  outcome text GENERATED ALWAYS AS (public.meddle('SET (synchronous_commit = off)', n)) STORED);
"""
GUARDS = "SELECT evtname FROM pg_event_trigger UNION ALL SELECT proname FROM pg_proc WHERE proname ~ 'import_guard'"


@pytest.mark.slow
async def test_the_code_of_the_source_cannot_change_the_subscription(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    bed.source.sql(MEDDLER)
    copy = await bed.follow()
    bed.source.sql("INSERT INTO meddling VALUES (1)")
    await until(lambda: bed.sql("TABLE meddling", copy), "the row to arrive", equals=[(1, "unchanged")])
    assert await bed.node.sql(APPLIES) == [("on", False)]
    with monkeypatch.context() as patch:
        patch.setattr(ImportSteps, "drop_source_replication", AsyncMock(side_effect=SourceNotCleaned("away")))
        with pytest.raises(SourceNotCleaned, match="is complete"):
            await bed.ask("finish")
    # The application may already use the database.
    assert (bed.sql(GUARDS), await bed.node.sql(APPLIES)) == ([], [("on", True)])
    assert bed.sql("SELECT subenabled, subslotname FROM pg_subscription") == [(False, None)]
    await bed.ask("abort")
    assert (bed.sql("TABLE meddling"), await bed.is_clean()) == ([(1, "unchanged")], True)


@pytest.mark.slow
async def test_a_restore_that_changes_a_row_leaves_nothing(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    restore = ImportDumpArchive.restore

    async def faulty(*arguments: Any) -> None:
        await restore(*arguments)
        if any("TABLE DATA" in line for line in arguments[4]):
            bed.sql("UPDATE orders SET n = 9", (await bed.node.sql(OURS))[0][0])

    monkeypatch.setattr(ImportDumpArchive, "restore", faulty)
    with pytest.raises(CopyDiffers, match=r"restored rows differ .* public\.orders$"):
        await bed.ask("import", follow=True)
    assert await bed.is_clean()


async def _a_plain_import_refuses_a_table_that_its_snapshot_sees_empty(bed: Bed) -> None:
    """The dump and the hash would agree on the empty table."""

    def refill(news: News) -> None:
        if str(news).startswith("dumping"):
            bed.source.sql("TRUNCATE keyless; INSERT INTO keyless VALUES (1)")

    request = ImportRequest("import", "shop", "app", bed.source.url_with_password)
    with pytest.raises(ImportFailed, match=r"truncated or rewritten public\.keyless during"):
        await perform_request(bed.node.config, request, refill)
    assert await bed.is_clean()


async def _status_names_each_problem(bed: Bed) -> None:
    """The subscription stays off, as after a finish that was cut off."""
    (record,) = await ImportTarget(bed.node.config).list_open_imports()
    await ImportSubscription(ImportTarget(bed.node.config), record).set_enabled(on=False)
    await until(lambda: bed.source.sql(IS_READ), "the slot to be free", equals=[(False,)])
    bed.source.sql("CREATE INDEX later ON orders (n)")
    bed.sql("CREATE TABLE mine ()")
    problems = await bed.problems()
    for each in ("no changes arrive", "changed in index public.later", "has public.mine"):
        assert each in problems


async def _finish_refuses_before_it_compares(bed: Bed) -> None:
    with pytest.raises(ImportRefused, match=r"not empty: it has public\.mine"):
        await bed.ask("finish")
    bed.sql("DROP TABLE mine")
    with pytest.raises(NotFollowing, match=r"schema has changed in index public\.later"):
        await bed.ask("finish")
    bed.source.sql("DROP INDEX later")
    with psycopg.connect(bed.source.url_with_password) as late:
        late.execute("UPDATE orders SET n = 3")
        with pytest.raises(CopyDiffers, match="a transaction is open"):
            await bed.ask("finish")


async def _finish_refuses_a_write_during_the_comparison(bed: Bed) -> None:
    writes = {"UPDATE keyless SET n = 4": "keyless", "SELECT nextval('orders_id_seq')": "id_seq"}
    for statement, name in writes.items():

        def write_late(news: News, statement: str = statement) -> None:
            if news == "refreshing materialized views":
                bed.source.sql(statement)

        with pytest.raises(CopyDiffers, match=f"still writes to the source: .*{name}"):
            await perform_request(bed.node.config, ImportRequest("finish"), write_late)


async def _finish_refuses_a_copy_with_another_value(bed: Bed) -> None:
    copy = (await bed.node.sql(OURS))[0][0]
    bed.sql("UPDATE orders SET n = -n", copy)
    with pytest.raises(CopyDiffers, match=r"differs from the source in public\.orders\."):
        await bed.ask("finish")
    bed.sql("UPDATE orders SET n = -n", copy)


async def test_the_survey_finds_what_needs_a_schema_that_is_left_out(source: Managed) -> None:
    source.sql(
        """CREATE SCHEMA auth; CREATE TABLE auth.users (id int PRIMARY KEY);
        CREATE TABLE t (id int REFERENCES auth.users); CREATE TABLE auth.own (of_t t);
        CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'TABLE auth.users'"""
    )
    address = ImportSource.parse(source.url_with_password)
    async with open_source_session(address) as link:
        theirs = await inspect_source(link, address, ImportRequest("plan", owner="app", exclude_schemas=["auth"]))
    assert theirs.dependents == ["constraint t_id_fkey on table public.t needs auth.users"]
    assert theirs.mentions == ["function public.f() needs auth.users"]
