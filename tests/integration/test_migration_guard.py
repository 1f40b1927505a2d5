"""A migration under its guard, with real drivers, a real proxy and a real server."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.harness.postgres_servers import HOST, Server
from flightmode.parts.app.migration import fence, guard
from flightmode.parts.app.migration.events import ABANDONED, REFUSAL, find_stop
from tests.integration.migration_guard_setup import DRIVERS, Shop, open_shop, start_proxy
from tests.integration.proxy.in_process import in_process
from tests.integration.server_dirs import room
from tests.wait import until

pytestmark = [pytest.mark.integration]
WAITS = "wait_event_type = 'Lock'"
DJANGO_ADD_FIELD = ("ALTER TABLE hats ADD size int DEFAULT 0 NOT NULL", "ALTER TABLE hats ALTER size DROP DEFAULT")
RECORD = "INSERT INTO coats DEFAULT VALUES RETURNING id"
RAISE_PRICES = "UPDATE hats SET price = price * 100"


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with start_proxy() as started:
        yield started


@pytest.fixture
async def shop(port: int, tmp_path: Path) -> AsyncIterator[Shop]:
    async with open_shop(port, tmp_path) as opened:
        yield opened


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_compatible_changes_ask_for_nothing(shop: Shop, driver: str) -> None:
    changes = (
        *("BEGIN", "ALTER TABLE hats ADD note text, ADD size int NOT NULL DEFAULT 1", "CREATE INDEX ON hats (name)"),
        *("CREATE TABLE caps (id int, old int)", RECORD, "COMMIT"),
        *("BEGIN", "ALTER TABLE caps DROP old", "COMMIT"),
    )
    assert await shop.migrate(*changes, driver=driver) == 0
    assert (await shop.list_columns(), shop.list_kinds()) == ("id name price note size", "")


@pytest.mark.slow
async def test_a_concurrent_index_waits_for_a_report_and_is_valid(shop: Shop) -> None:
    report = await shop.begin_report("coats")
    migration = shop.migrate("CREATE UNIQUE INDEX CONCURRENTLY one_name ON hats (name)", budget_s=0.1)
    await shop.until_migration(f"{WAITS} AND query_start < now() - interval '0.5 s'")
    await shop.ask("INSERT INTO hats VALUES (3)")
    await report.execute("COMMIT")
    assert await migration == 0
    assert await shop.ask("SELECT indisvalid FROM pg_index WHERE indexrelid = 'one_name'::regclass")


@pytest.mark.slow
@pytest.mark.parametrize("driver", DRIVERS)
async def test_behind_a_report_it_gives_way_and_does_its_work_once(shop: Shop, driver: str) -> None:
    report = await shop.begin_report("hats")
    work = ("ALTER TABLE coats ADD size int", "INSERT INTO coats (size) VALUES (1)", "ALTER TABLE hats ADD note text")
    migration = shop.migrate("SET application_name = 'tool'", "BEGIN", *work, "COMMIT", driver=driver)
    await shop.until_migration(WAITS)
    assert await shop.ask("SELECT count(*) FROM hats") == 2
    assert await shop.ask("SELECT count(*) FROM coats") == 0
    assert not migration.done()
    await report.execute("COMMIT")
    assert await migration == 0
    assert (await shop.list_columns(), await shop.ask("SELECT count(*) FROM coats")) == ("id name price note", 1)
    assert shop.list_kinds() == "news"


@pytest.mark.slow
async def test_a_statement_outside_a_block_gives_way_without_repeating_the_earlier_ones(shop: Shop) -> None:
    report = await shop.begin_report("hats")
    migration = shop.migrate("UPDATE hats SET price = price * 100", "ALTER TABLE hats ADD note text")
    await shop.until_migration(WAITS)
    assert await shop.ask("SELECT min(price) FROM hats") == 500
    await report.execute("COMMIT")
    assert (await migration, await shop.ask("SELECT min(price) FROM hats")) == (0, 500)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "script",
    [
        "BEGIN; UPDATE hats SET price = price * 100; COMMIT; ALTER TABLE hats ADD note text",
        "DO $$ BEGIN UPDATE hats SET price = price * 100; COMMIT; ALTER TABLE hats ADD note text; END $$",
    ],
)
async def test_a_request_that_has_committed_a_part_is_stopped_and_not_repeated(shop: Shop, script: str) -> None:
    await shop.begin_report("hats")
    migration = shop.migrate(script, budget_s=0.5)
    await shop.until_migration(WAITS)
    assert await shop.ask("SELECT min(price) FROM hats") == 500
    assert (await migration, await shop.ask("SELECT min(price) FROM hats")) == (1, 500)


@pytest.mark.slow
async def test_it_is_not_repeated_if_what_it_has_read_has_changed(
    shop: Shop, capfd: pytest.CaptureFixture[str]
) -> None:
    report = await shop.begin_report("hats")
    migration = shop.migrate("BEGIN", "SELECT price FROM hats ORDER BY id", "ALTER TABLE hats ADD note text", "COMMIT")
    await shop.until_migration(WAITS)
    await shop.ask("UPDATE hats SET price = 6")
    await report.execute("COMMIT")
    assert (await migration, await shop.list_columns()) == (1, "id name price")
    assert "its rows had changed" in capfd.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
async def test_a_long_lock_is_rolled_back_once_a_customer_waits(
    shop: Shop, driver: str, capfd: pytest.CaptureFixture[str]
) -> None:
    await shop.ask("CREATE FUNCTION slow(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1 FROM pg_sleep(600)'")
    changes = ("BEGIN", "ALTER TABLE hats ADD note text", "CREATE INDEX ON hats (slow(id))", "COMMIT")
    migration = shop.migrate(*changes, driver=driver, budget_s=0.2)
    await shop.until_migration("wait_event = 'PgSleep' AND query_start < now() - interval '0.6 s'")
    await shop.ask("INSERT INTO hats VALUES (3)")
    assert (await migration, await shop.list_columns()) == (1, "id name price")
    cause, remedy = find_stop(capfd.readouterr().out)
    assert "CREATE INDEX ON hats" in cause
    assert "CONCURRENTLY" in remedy
    assert "--pause" in remedy


@pytest.mark.slow
async def test_locked_rows_count_and_so_does_a_tool_that_is_busy_itself(shop: Shop) -> None:
    until_stopped = f"\\! until [ -e {shop.directory}/go ]; do sleep 0.05; done"
    migration = shop.migrate("BEGIN", "UPDATE hats SET price = 0", until_stopped, "COMMIT", driver="psql", budget_s=0.2)
    await shop.until_migration("state = 'idle in transaction' AND backend_xid IS NOT NULL")
    await shop.ask("UPDATE hats SET price = 9 WHERE id = 1")
    (shop.directory / "go").touch()
    assert (await migration, await shop.ask("SELECT sum(price) FROM hats")) == (1, 16)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("driver", DRIVERS)
async def test_an_incompatible_change_commits_only_in_a_hold(shop: Shop, driver: str) -> None:
    migration = shop.migrate("BEGIN", *DJANGO_ADD_FIELD, RECORD, "COMMIT", driver=driver)
    assert (await shop.until_hold()).text == "requires a value for hats.size"
    # A request that was under way runs into the lock, and must still find the old schema.
    await shop.ask("INSERT INTO hats (id) VALUES (3)")
    assert await shop.list_columns() == "id name price"
    shop.grant()
    assert await migration == 0
    assert (await shop.list_columns(), shop.list_kinds()) == ("id name price size", "hold incompatible")
    assert await shop.ask("SELECT count(*) FROM coats") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "change"),
    [
        ("ALTER TABLE hats DROP name", "drops or renames hats.name"),
        ("ALTER TABLE hats RENAME name TO title", "drops or renames hats.name"),
        ("ALTER TABLE hats ALTER name TYPE varchar(99)", "changes the type of hats.name"),
        ("ALTER TABLE hats ALTER name SET NOT NULL", "requires a value for hats.name"),
        ("ALTER TABLE coats RENAME TO cloaks", "drops or renames coats"),
        ("DO $$ BEGIN DROP TABLE coats; END; $$", "drops or renames coats"),
    ],
)
async def test_the_server_tells_what_is_incompatible(shop: Shop, statement: str, change: str) -> None:
    migration = shop.migrate("BEGIN", statement, "COMMIT", driver="psql")
    assert (await shop.until_hold()).text == change
    shop.grant(REFUSAL)
    assert (await migration, await shop.list_columns(), await shop.ask("SELECT count(*) FROM coats")) == (
        1,
        "id name price",
        0,
    )


@pytest.mark.slow_but_first
@pytest.mark.parametrize("statement", ["ALTER TABLE hats DROP name", "BEGIN; ALTER TABLE hats DROP name; COMMIT"])
async def test_a_statement_that_commits_by_itself_is_held_before_it_runs(shop: Shop, statement: str) -> None:
    migration = shop.migrate(statement, driver="psql")
    await shop.until_hold()
    assert await shop.ask("SELECT min(name) FROM hats") == "a"
    shop.grant()
    assert (await migration, shop.list_kinds()) == (0, "hold incompatible")


@pytest.mark.slow
@pytest.mark.parametrize("ending", [("ROLLBACK",), ("ALTER TABLE hats ADD name varchar(9)", "COMMIT")])
async def test_a_hold_ends_if_the_transaction_leaves_a_compatible_schema(shop: Shop, ending: tuple[str, ...]) -> None:
    migration = shop.migrate("BEGIN", "ALTER TABLE hats DROP name", *ending, "SELECT 1", driver="psql")
    await shop.until_hold()
    shop.grant()
    assert (await migration, shop.list_kinds()) == (0, "hold release")


@pytest.mark.slow
async def test_held_requests_count_as_waiting_customers(shop: Shop) -> None:
    migration = shop.migrate("BEGIN", "ALTER TABLE hats DROP name", "SELECT pg_sleep(600)", "COMMIT", budget_s=0.2)
    await shop.until_hold()
    shop.grant()
    assert (await migration, await shop.list_columns(), shop.list_kinds()) == (1, "id name price", "hold release")


@pytest.mark.slow
async def test_a_hold_is_given_up_while_a_report_is_in_the_way(shop: Shop) -> None:
    migration = shop.migrate("BEGIN", "ALTER TABLE hats DROP name", "COMMIT")
    await shop.until_hold()
    report = await shop.begin_report("hats")
    shop.grant()
    await until(shop.list_kinds, "the hold has ended", equals="hold release news")
    await report.execute("COMMIT")
    await shop.until_hold(2)
    shop.grant(2)
    assert (await migration, await shop.list_columns()) == (0, "id price")


@pytest.mark.slow
async def test_after_an_incompatible_commit_it_is_not_stopped(shop: Shop) -> None:
    later = ("BEGIN", "LOCK hats", "SELECT pg_sleep(2)", "COMMIT")
    migration = shop.migrate("BEGIN", "ALTER TABLE hats DROP name", "COMMIT", *later, budget_s=1.0)
    await shop.until_hold()
    shop.grant()
    await until(shop.list_kinds, "it has committed", equals="hold incompatible")
    await asyncio.gather(*(shop.ask("SELECT pg_sleep(0.2); SELECT FROM hats") for _ in range(2)))
    assert await migration == 0


@pytest.mark.slow
async def test_copy_and_errors_and_large_results_pass(shop: Shop) -> None:
    (shop.directory / "rows").write_text("".join(f"{number}\n" for number in range(50_000)))
    copies = (f"\\copy coats FROM {shop.directory}/rows", f"\\copy coats TO {shop.directory}/copy")
    assert await shop.migrate("BEGIN", *copies, "COMMIT", driver="psql") == 0
    assert (shop.directory / "copy").read_text() == (shop.directory / "rows").read_text()
    assert await shop.migrate("SELECT 1 / 0", driver="asyncpg") == 1


@pytest.mark.slow
async def test_another_drivers_url_and_the_users_own_options_work(shop: Shop) -> None:
    url = f"{shop.url.replace('://', '+asyncpg://')}?prepared_statement_cache_size=0"
    variables = {"DATABASE_URL": url, "PGOPTIONS": "-c lock_timeout=10000 -c lock_timeout=1"}
    statement = "SELECT 1 / (current_setting('lock_timeout') = '10s')::int"
    assert await shop.migrate(statement, **variables) == 0


@pytest.mark.slow
async def test_a_stopped_script_that_has_committed_an_incompatible_part_says_so(shop: Shop) -> None:
    migration = shop.migrate("BEGIN; ALTER TABLE hats DROP name; COMMIT; SELECT pg_sleep(600)", budget_s=1.0)
    await shop.until_hold()
    shop.grant()
    assert (await migration, await shop.list_columns(), shop.list_kinds()) == (1, "id price", "hold incompatible")


@pytest.mark.slow
async def test_a_function_that_drops_a_column_is_held_at_the_commit(shop: Shop) -> None:
    await shop.ask("CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS 'BEGIN ALTER TABLE hats DROP name; END'")
    migration = shop.migrate("BEGIN", "SELECT f()", "COMMIT")
    assert (await shop.until_hold()).text == "drops or renames hats.name"
    shop.grant()
    assert (await migration, shop.list_kinds()) == (0, "hold incompatible")


@pytest.mark.slow
async def test_a_migration_that_the_guard_cannot_relay_is_named(shop: Shop) -> None:
    await shop.migrate("SELECT 1", driver="psql", PGSSLMODE="require")
    assert "insists on TLS" in shop.read_events()[0].text


@pytest.mark.slow
async def test_the_guard_pins_no_connection_of_a_tiny_pool(shop: Shop) -> None:
    has_no_pin = "SELECT 1 / (count(*) = 0)::int FROM pg_locks WHERE locktype = 'advisory'"
    await until(lambda: shop.ask("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"), "none is left", equals=0)
    assert await shop.migrate(has_no_pin, driver="psql", pool_size=3) == 0
    assert "pool_size" in shop.read_events()[0].text


@pytest.mark.slow
async def test_the_server_ends_the_statement_of_a_lost_machine(shop: Shop) -> None:
    note = "CREATE TABLE noted AS SELECT current_setting('client_connection_check_interval') AS setting"
    assert await shop.migrate(note) == 0
    assert await shop.ask("SELECT setting FROM noted") == "1s"


async def end_watch(shop: Shop) -> None:
    """End the guard's own connection, as the server does after a silence."""
    holders = "FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND objid = 0"
    assert await shop.ask(f"SELECT pg_terminate_backend(pid, 9000) {holders}")


async def pause_migration(shop: Shop, before: Sequence[str], after: Sequence[str]) -> asyncio.Task[int]:
    """Return when the tool has sent `before`.  It sends `after` once the file `go` exists."""
    until_resumed = f"\\! cd {shop.directory}; touch paused; until [ -e go ]; do sleep 0.05; done"
    migration = shop.migrate(*before, until_resumed, *after, driver="psql")
    await until((shop.directory / "paused").exists, "the migration is under way")
    return migration


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (["SELECT 1"], [RAISE_PRICES]),
        (["BEGIN", "SELECT 1"], [RAISE_PRICES, "COMMIT"]),
        (["BEGIN", RAISE_PRICES], ["COMMIT"]),
        (["SELECT pg_advisory_unlock_all()"], [RAISE_PRICES]),
        (["DISCARD ALL", "SELECT 1"], [RAISE_PRICES]),
        (["SELECT 1"], ["\\connect", RAISE_PRICES]),
    ],
    ids=["autocommit", "transaction", "commit", "unlocked", "discarded", "new session"],
)
async def test_a_paused_migration_commits_nothing_after_its_repeat(
    shop: Shop, before: list[str], after: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    paused = await pause_migration(shop, before, after)
    await end_watch(shop)
    assert await shop.migrate(RAISE_PRICES, driver="psql") == 0
    (shop.directory / "go").touch()
    assert (await paused, await shop.ask("SELECT min(price) FROM hats")) == (1, 500)
    assert ABANDONED in capfd.readouterr().out


async def test_a_repeat_waits_for_a_migration_that_still_runs(shop: Shop) -> None:
    first = await pause_migration(shop, ["SELECT 1"], [RAISE_PRICES])
    repeat = shop.migrate(f"{RAISE_PRICES} WHERE price < 100", "UPDATE hats SET price = price + 1", driver="psql")
    await until(shop.list_kinds, "the repeat says that it waits", equals="news")
    (shop.directory / "go").touch()
    assert (await first, await repeat, await shop.ask("SELECT min(price) FROM hats")) == (0, 0, 501)


@pytest.mark.slow
async def test_the_server_takes_the_lock_from_a_silent_guard(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fence, "LIMIT_SILENCE", fence.LIMIT_SILENCE.replace(f"{fence.SILENCE_S}s", "3s"))
    silent = fence.MigrationFence()
    await silent.maintain(await shop.connect())
    assert silent.is_open
    assert (await shop.migrate(RAISE_PRICES, driver="psql"), shop.list_kinds()) == (0, "news")


@pytest.mark.slow
async def test_a_guard_that_loses_its_connection_before_the_first_statement_goes_on(shop: Shop) -> None:
    migration = await pause_migration(shop, [], [RAISE_PRICES])
    tokens = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'"
    await until(lambda: shop.ask(tokens), "the guard has its locks", equals=2)
    await end_watch(shop)
    await until(lambda: shop.ask(tokens), "it has them again", equals=2)
    (shop.directory / "go").touch()
    assert (await migration, await shop.ask("SELECT min(price) FROM hats")) == (0, 500)


@pytest.mark.slow
async def test_a_migration_that_asks_for_a_standby_gets_the_primary(tmp_path: Path) -> None:
    with room("fm-guard-") as base, ExitStack() as stack:
        primary = Server(base, "ams")
        standby = Server(base, "fra")
        primary.create()
        stack.callback(primary.kill)
        primary.start()
        standby.copy(primary)
        stack.callback(standby.kill)
        standby.start()
        nodes = {server.name: {"host": HOST, "port": server.port} for server in (primary, standby)}
        proxy = stack.enter_context(in_process(primary.port, nodes=nodes))
        standbys = [{"node": "fra", "lag_bytes": 0, "lag_s": 0, "replayed": "0/0"}]
        proxy.proxy.topology(json.dumps({"term": 1, "revision": 2, "primary": "ams", "standbys": standbys}))
        proxy.sample()
        async with open_shop(proxy.port, tmp_path) as shop:
            only_on_primary = "SELECT 1 / (NOT pg_is_in_recovery())::int"
            assert await shop.migrate(only_on_primary, driver="psql", PGOPTIONS="-c flightmode.target=standby") == 0


@pytest.mark.slow
async def test_a_guard_that_may_not_take_its_locks_says_why(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(guard, "_WATCH_WITHIN_S", 2.0)
    await shop.ask("CREATE ROLE limited LOGIN; REVOKE EXECUTE ON FUNCTION pg_terminate_backend FROM PUBLIC")
    try:
        async with asyncio.timeout(15):
            assert await shop.migrate("SELECT", driver="psql", DATABASE_URL=shop.url.replace("postgres@", "limited@"))
    finally:
        await shop.ask("GRANT EXECUTE ON FUNCTION pg_terminate_backend TO PUBLIC")
    assert "permission denied for function pg_terminate_backend" in capfd.readouterr().out


@pytest.mark.slow
async def test_the_run_lock_is_never_held_without_a_timeout(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fence, "TAKE_RUN_LOCK", "SELECT WHERE false")
    connection = await shop.connect()
    await fence.MigrationFence().maintain(connection)
    assert await (await connection.execute("SHOW idle_session_timeout")).fetchone() == (f"{fence.SILENCE_S}s",)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("last", "kinds"), [("COMMIT", "hold incompatible"), ("SELECT slow()", "hold release")])
async def test_a_commit_without_a_response_counts_as_committed(shop: Shop, last: str, kinds: str) -> None:
    await shop.ask(
        "CREATE FUNCTION slow() RETURNS void LANGUAGE sql AS 'SELECT pg_sleep(600)';"
        "CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM slow(); END';"
        "CREATE CONSTRAINT TRIGGER late AFTER INSERT ON coats INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION late()"
    )
    migration = shop.migrate("BEGIN", "ALTER TABLE hats DROP name", RECORD, last, driver="psql", is_paused=True)
    shop.grant()
    await shop.until_migration("wait_event = 'PgSleep'")
    await shop.ask("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
    assert await migration != 0
    assert shop.list_kinds() == kinds


@pytest.mark.slow
async def test_in_a_pause_no_budget_applies(shop: Shop) -> None:
    change = ("BEGIN", "ALTER TABLE hats DROP name", "SELECT pg_sleep(0.3)", "COMMIT")
    migration = shop.migrate(*change, driver="psql", budget_s=0.01, is_paused=True)
    shop.grant()
    assert (await migration, shop.list_kinds()) == (0, "hold incompatible")


@pytest.mark.slow
async def test_a_pause_is_not_recommended_in_a_pause(shop: Shop, capfd: pytest.CaptureFixture[str]) -> None:
    migration = shop.migrate("ALTER TABLE hats DROP name", driver="psql", is_paused=True)
    shop.grant(REFUSAL)
    assert await migration == 1
    assert "--pause" not in capfd.readouterr().out
