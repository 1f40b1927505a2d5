"""What only PostgreSQL 19 has or needs.  The other tests run on it through `FLAVOURS`."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.run_commands import run
from flightmode.errors import UpgradeBlocked, UpgradeFailed
from flightmode.postgres.major_upgrade.rebuild_text_search_indexes import mark_for_rebuild
from tests.integration.backups_setup import backed_up, by_superuser, restored, use_newest_pgbackrest
from tests.integration.import_bed import Managed, managed
from tests.integration.import_setup import Bed, bed
from tests.integration.live_cluster import live, needs_servers
from tests.integration.major_steps import rehearse, upgrade_both
from tests.integration.postgres_server import FLAVOURS, Machine, need

__all__ = ["bed"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400)]

CHANGED_BY_19 = """
CREATE TABLE tags (name text);
CREATE FUNCTION list_tags() RETURNS json LANGUAGE sql AS 'SELECT json_array(SELECT name FROM public.tags)';
CREATE FUNCTION unchanged() RETURNS json LANGUAGE sql AS 'SELECT json_array(1, 2)';
CREATE FUNCTION count_errors() RETURNS bigint LANGUAGE plpgsql AS
  $$ BEGIN RETURN sum(sync_error_count) FROM pg_stat_subscription_stats; END $$;
CREATE EXTENSION postgres_fdw; CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw
"""


@pytest.fixture(autouse=True)
def _has_19() -> None:
    need("19")


@pytest.fixture
def source() -> Iterator[Managed]:
    with managed(bin_dir=FLAVOURS["19"].bin_dir, wal_level="replica") as made:
        yield made


@needs_servers
async def test_a_cluster_restores_a_moment_before_a_switchover(monkeypatch: pytest.MonkeyPatch) -> None:
    use_newest_pgbackrest(monkeypatch)
    async with live(LoopbackLab, FLAVOURS["19"], backups=True) as here:
        await backed_up(here)
        leader = (await here.whole()).state.leader
        await by_superuser(here, leader, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
        moment = datetime.now(UTC).isoformat()
        await by_superuser(here, leader, "DELETE FROM orders WHERE id > 1")
        await here.done("switchover")
        await here.whole()
        psql = (await restored(here, leader, "--at", moment)).json["psql"]
        try:
            count = await asyncio.to_thread(run, [*psql, "-XAtc", "SELECT count(*) FROM public.orders"])
        finally:
            await here.done("restore", "--node", leader, "--remove")
        assert count.strip() == "1000"


@pytest.mark.parametrize("machine", ["19"], indirect=True)
async def test_an_import_follows_a_source_whose_wal_level_is_replica(bed: Bed) -> None:
    await bed.follow()
    bed.source.sql("INSERT INTO orders (mail) VALUES ('new'); DELETE FROM parts WHERE id = 1")
    assert (await bed.ask("finish"))["state"] == "finished"
    rows = "SELECT (SELECT array_agg(o::text ORDER BY id) FROM orders AS o), (SELECT count(*) FROM parts)"
    assert bed.sql(rows) == bed.source.sql(rows)
    assert await bed.is_clean()


@pytest.mark.parametrize("machine", ["18"], indirect=True)
async def test_an_import_into_an_older_cluster_advises_one_with_19(bed: Bed) -> None:
    (obstacle,) = (await bed.ask("plan"))["obstacles"]
    assert "use a cluster with 19" in obstacle


async def test_the_rehearsal_names_what_19_changes() -> None:
    need("18")
    async with Machine("18") as machine:
        ams = await machine.primary(parameters=(("max_locks_per_transaction", "100"),))
        await ams.sql(CHANGED_BY_19)
        warnings: list[str] = []
        await rehearse(ams, 19, warnings)
    assert [warning.rpartition(": ")[2] for warning in warnings] == [
        "postgres.public.list_tags()",
        "postgres.other",
        "100",
        "postgres.public.count_errors()",
    ]


async def test_a_view_keeps_the_null_of_an_empty_json_array() -> None:
    """So no warning names it."""
    need("18")
    async with Machine("18") as machine:
        ams = await machine.primary()
        fra = await machine.standby("fra", of=ams)
        await ams.sql("CREATE VIEW listed AS SELECT json_array(SELECT 1 WHERE false) AS tags")
        await upgrade_both(ams, fra, 19)
        assert await ams.sql("SELECT tags, json_array(SELECT 1 WHERE false) FROM listed") == [(None, [])]


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("CREATE EXTENSION btree_gist; CREATE TABLE t (a inet); CREATE INDEX ON t USING gist (a)", "btree_gist"),
        ("CREATE ROLE old; ALTER ROLE old SET standard_conforming_strings = off", "non-standard string"),
        ("CREATE ROLE old; ALTER ROLE old SET escape_string_warning = off", "escape_string_warning"),
    ],
    ids=["inet-index", "old-strings", "removed-setting"],
)
async def test_the_rehearsal_refuses_what_19_has_removed(script: str, words: str) -> None:
    need("18")
    async with Machine("18") as machine:
        ams = await machine.primary()
        await ams.sql(script)
        with pytest.raises((UpgradeBlocked, UpgradeFailed), match=words):
            await rehearse(ams, 19, [])


async def test_an_index_on_the_sound_of_a_name_is_rebuilt() -> None:
    async with Machine("19") as machine:
        ams = await machine.primary()
        await ams.sql("CREATE EXTENSION fuzzystrmatch")
        await ams.sql("CREATE TABLE people (name text)")
        await ams.sql("CREATE INDEX sounds ON people (dmetaphone(name))")
        await ams.sql("CREATE INDEX distances ON people (levenshtein(name, 'Jo'))")
        await mark_for_rebuild(ams.config)
        assert await ams.sql("SELECT indexrelid::regclass::text FROM pg_index WHERE NOT indisvalid") == [("sounds",)]
