"""Indexes that are older than a fix of PostgreSQL are named until they are rebuilt."""

import pytest

from flightmode.operations.runbook_lookup import read_runbook_page
from flightmode.postgres.health import reindex_advisories
from flightmode.postgres.health.promotion_readiness import ReadinessChecker
from flightmode.postgres.health.reindex_advisories import IndexFix, list_fixes, record_outdated_indexes
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows
from tests.integration.major_steps import of, start_closed
from tests.integration.postgres_server import Machine, Node, need

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

SCHEMA = """
CREATE EXTENSION btree_gist; CREATE EXTENSION ltree;
CREATE TABLE t (i int, f float8, gap interval, wide bpchar, fixed char(3), tags int[], path ltree);
CREATE INDEX plain ON t (i, fixed) INCLUDE (gap); CREATE INDEX gaps ON t (i, gap);
CREATE INDEX loose ON t (wide); CREATE INDEX tags ON t USING gin (tags);
CREATE INDEX floats ON t USING gist (f); CREATE INDEX paths ON t (path)
"""
FORGET = "COMMENT ON ROLE flightmode_monitor IS NULL"
OF_15_4 = """
UPDATE information_schema.sql_implementation_info SET character_value = '15.04.0000'
WHERE implementation_info_name = 'DBMS VERSION'
"""


async def list_outdated(node: Node) -> list[str]:
    await record_outdated_indexes(node.config)
    return [name.removeprefix("public.") for (name,) in await node.sql(reindex_advisories.OUTDATED)]


def test_each_major_has_a_fix_from_its_own_minor_on() -> None:
    versions = (140020, 150012, 150013, 160008, 160009, 170004, 170005, 180000)
    has = [x for x in versions if "brin_bloom" in (each.name for each in list_fixes(x))]
    assert has == [150013, 160009, 170005, 180000]


@pytest.mark.slow
async def test_a_new_fix_names_its_older_indexes_until_each_is_rebuilt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run_release(version: int) -> list[str]:
        monkeypatch.setattr(reindex_advisories, "list_fixes", lambda _: list_fixes(version))
        return await list_outdated(ams)

    async with Machine("15") as machine:
        ams = await machine.primary()
        assert await run_release(150018) == []
        await ams.sql(SCHEMA)
        assert await run_release(150018) == []
        assert await run_release(150019) == ["floats", "paths"]
        await ams.sql("REINDEX INDEX CONCURRENTLY floats")
        assert await run_release(150020) == ["loose", "paths", "tags"]
        assert "tags (postgres)" in (await ReadinessChecker(ams.config).readiness(())).outdated_indexes
        remedy = read_runbook_page("FM627").partition("psql shop\n")[2].partition("\\gexec")[0]
        async with open_short_session(ams.config) as link:
            await query_rows(link, "ALTER TABLE public.t OWNER TO app; GRANT ALL ON SCHEMA public TO app")
            await query_rows(link, "SET ROLE app")
            for (rebuild,) in await query_rows(link, remedy.encode()):
                await query_rows(link, rebuild.encode())
        assert await run_release(150020) == await run_release(150019) == []
        assert await run_release(150020) == ["loose", "tags"], "an older node was the primary"
        monkeypatch.undo()
        await ams.sql(FORGET)
        assert await list_outdated(ams) == [], "the release of initdb has built them all"
        await ams.sql(f"{FORGET}; {OF_15_4}")
        assert {"floats", "gaps", "tags"} <= set(await list_outdated(ams))


@pytest.mark.slow
async def test_a_major_upgrade_keeps_the_note_and_adds_to_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    need("18")
    fixes = (IndexFix("old", (5,), "amname = 'gin'"), IndexFix("new", (99,), "amname = 'gist'"))
    monkeypatch.setattr(reindex_advisories, "FIXES", fixes)
    async with Machine("15") as machine:
        ams = await machine.primary()
        await ams.sql(f"{SCHEMA}; {OF_15_4}; CREATE INDEX rebuilt ON t USING gist (path)")
        assert await list_outdated(ams) == ["tags"]
        await ams.sql("CREATE INDEX later ON t USING gin (tags)")
        await of(ams).prepare(18)
        await ams.stop()
        await of(ams).upgrade()
        await start_closed(ams, 18)
        await of(ams).finish()
        assert await list_outdated(ams) == ["floats", "tags"]
        await ams.sql(FORGET)
        assert await list_outdated(ams) == ["floats", "later", "rebuilt", "tags"]
