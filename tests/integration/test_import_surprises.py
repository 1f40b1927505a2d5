"""Sources whose copy could have equal rows and yet give other answers."""

from typing import Any

import psycopg
import pytest

from flightmode.errors import ImportFailed
from flightmode.model.monitoring.resource_limits import LimitKind
from flightmode.parts.imports.operations import live_import_cutover
from flightmode.parts.imports.postgres.dump_archive import ImportDumpArchive
from flightmode.postgres.limits import measure_server_wide_usage
from tests.integration.import_setup import Bed, bed, source  # noqa: F401
from tests.wait import until

# ruff: noqa: F811
pytestmark = [pytest.mark.integration, pytest.mark.slow]

VIEWS = """
CREATE TABLE visits (at timestamptz PRIMARY KEY); INSERT INTO visits VALUES ('2020-01-01 23:30Z');
CREATE FUNCTION hidden() RETURNS bigint LANGUAGE plpgsql
  AS 'BEGIN RETURN (SELECT count(*) FROM public.days); END';
CREATE MATERIALIZED VIEW counted AS SELECT hidden() WITH NO DATA;
CREATE MATERIALIZED VIEW days AS SELECT DISTINCT at::date FROM visits;
CREATE MATERIALIZED VIEW never AS SELECT 1 WITH NO DATA;
CREATE SCHEMA customer; CREATE TABLE customer.mine AS SELECT 7 AS n;
"""
ANSWERS = """
SELECT current_setting('TimeZone'), '01/02/2020'::date, lower('Ä'), (SELECT n FROM mine),
  (SELECT array_agg(at ORDER BY at) FROM days),
  (SELECT array_agg(matviewname ORDER BY matviewname) FROM pg_matviews WHERE ispopulated)
"""


@pytest.mark.parametrize("source", [["ENCODING UTF8 LC_COLLATE 'C' LC_CTYPE 'C.UTF-8'"]], indirect=True)
async def test_the_copy_gives_the_answers_of_the_source(bed: Bed) -> None:
    bed.source.server.sql(
        "ALTER SYSTEM SET timezone = 'Asia/Tokyo'",
        "ALTER SYSTEM SET datestyle = 'ISO, DMY'",
        "SELECT pg_reload_conf()",
    )
    await until(lambda: bed.source.sql("SHOW timezone"), "the zone", equals=[("Asia/Tokyo",)])
    bed.source.sql(VIEWS)
    copy = await bed.follow()
    assert bed.sql("TABLE days", copy) == bed.source.sql("TABLE days")
    bed.source.sql(
        "INSERT INTO visits VALUES ('2020-02-01 23:30Z'); "
        "REFRESH MATERIALIZED VIEW days; REFRESH MATERIALIZED VIEW counted"
    )
    await bed.ask("finish")
    assert bed.sql(ANSWERS) == bed.source.sql(ANSWERS)
    assert bed.sql("TABLE counted") == [(2,)]


async def test_a_table_that_is_refilled_as_the_dump_begins_does_not_arrive_empty(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    dump = ImportDumpArchive.dump

    async def late(*arguments: Any) -> None:
        bed.source.sql("TRUNCATE deferred; INSERT INTO deferred VALUES (1, 1)")
        await dump(*arguments)

    monkeypatch.setattr(ImportDumpArchive, "dump", late)
    with pytest.raises(ImportFailed, match=r"public\.deferred"):
        await bed.ask("import")
    assert await bed.is_clean()


async def test_a_worker_that_runs_and_applies_nothing_is_a_problem(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    copy = await bed.follow()
    with psycopg.connect(bed.node.client(), dbname=copy) as blocker, monkeypatch.context() as patch:
        patch.setattr(live_import_cutover, "_SILENT_S", 1.0, raising=False)
        blocker.execute("LOCK low")
        bed.source.sql("UPDATE low SET n = 5")
        waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        await until(lambda: bed.sql(waiting), "the worker to wait", equals=[(1,)])
        assert "applied nothing" in await bed.problems()
    assert await bed.problems() == ""


async def test_the_steward_sees_an_import_that_waits_or_fails_but_not_an_idle_one(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stalled() -> list[str]:
        hazards = (await measure_server_wide_usage.measure_server_limits(bed.node.config))[0].hazards
        return [each.key for each in hazards if each.kind is LimitKind.SLOT]

    monkeypatch.setattr(measure_server_wide_usage, "_WORKS_S", 5.0)
    copy = await bed.follow()
    await until(stalled, "an idle import to count as well", equals=[])
    with psycopg.connect(bed.node.client(), dbname=copy) as blocker:
        blocker.execute("LOCK low")
        bed.source.sql("UPDATE low SET n = 5")
        await until(stalled, "the wait to be seen", equals=[copy])
    await until(stalled, "the worker to go on", equals=[])
    bed.sql("ALTER TABLE low ADD CHECK (n <> 77)", copy)
    bed.source.sql("UPDATE low SET n = 77")
    errors = "SELECT apply_error_count > 0 FROM pg_stat_subscription_stats"
    await until(lambda: bed.sql(errors), "the worker to fail", equals=[(True,)])
    assert await stalled() == [copy]


async def test_the_plan_counts_all_data_and_names_what_the_empty_database_loses(bed: Bed) -> None:
    before = await bed.ask("plan")
    assert "settings or grants" not in str(before["notes"])
    bed.source.sql(
        "CREATE MATERIALIZED VIEW big AS SELECT generate_series(1, 30000); "
        "SELECT lo_from_bytea(0, string_agg(sha256(int4send(n)), '')) "
        "FROM generate_series(1, 40000) AS n"
    )
    bed.sql("REVOKE CONNECT ON DATABASE shop FROM PUBLIC")
    after = await bed.ask("plan")
    assert after["size_bytes"] - before["size_bytes"] > 2_300_000
    assert "settings or grants" in str(after["notes"])


FORCED = """
DROP SCHEMA public CASCADE; CREATE SCHEMA public; COMMENT ON SCHEMA public IS 'made again';
CREATE TABLE docs (id serial PRIMARY KEY, words tsvector); INSERT INTO docs (words) VALUES ('a');
CREATE TABLE secrets (id int PRIMARY KEY REFERENCES docs); INSERT INTO secrets VALUES (1);
ALTER TABLE secrets ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY nobody ON secrets USING (false);
"""


async def test_forced_row_security_arrives_with_its_rows_and_foreign_keys(bed: Bed) -> None:
    reader = "CREATE ROLE reader LOGIN REPLICATION BYPASSRLS PASSWORD 'x' IN ROLE customer"
    bed.source.sql(reader, superuser=True)
    bed.source.sql(FORCED)
    await bed.ask("import", follow=True, source=bed.source.url.replace("customer@", "reader:x@"))
    bed.source.sql("INSERT INTO docs (words) VALUES ('b'); INSERT INTO secrets VALUES (2)", superuser=True)
    assert (await bed.ask("finish"))["rows"] == 4
    assert bed.sql("SELECT count(*), nextval('docs_id_seq') FROM secrets") == [(0, 3)]


async def test_a_view_may_rely_on_the_search_path(bed: Bed) -> None:
    if bed.node.config.pg_major >= 17:
        pytest.skip("PostgreSQL itself refreshes with a fixed search_path")
    bed.source.sql(
        "CREATE TABLE docs AS SELECT 'a'::tsvector AS words; "
        "CREATE MATERIALIZED VIEW words AS SELECT word FROM ts_stat('TABLE docs')"
    )
    await bed.ask("import")
    assert bed.sql("TABLE words") == [("a",)]
