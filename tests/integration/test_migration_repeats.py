"""The repeat of an interrupted migration commits nothing twice, with real drivers, a real proxy and a real server."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from flightmode.parts.app.migration.events import UNREPEATABLE, find_stop
from tests.integration.migration_guard_setup import DRIVERS, Shop, open_shop, start_proxy

pytestmark = [pytest.mark.integration, pytest.mark.slow]
RAISE_PRICES = "UPDATE hats SET price = price * 100"
HISTORY = "UPDATE alembic_version SET version_num='b' WHERE alembic_version.version_num = 'a'"
DJANGO_SETTINGS = """import os, urllib.parse
url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
address = {"HOST": url.hostname, "PORT": url.port, "USER": "postgres", "NAME": "postgres"}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", **address}}
INSTALLED_APPS = ["django.contrib.contenttypes", "store"]
"""
DJANGO_MIGRATION = """from django.db import migrations
class Migration(migrations.Migration):
    atomic = {atomic}
    dependencies = {dependencies}
    operations = [migrations.RunSQL({statements})]
"""


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with start_proxy() as started:
        yield started


@pytest.fixture
async def shop(port: int, tmp_path: Path) -> AsyncIterator[Shop]:
    async with open_shop(port, tmp_path) as opened:
        await opened.ask(
            "CREATE TABLE alembic_version AS SELECT 'a' AS version_num;"
            f"CREATE FUNCTION raise_prices() RETURNS void LANGUAGE sql AS '{RAISE_PRICES}'"
        )
        yield opened


async def read_price(shop: Shop) -> int:
    return await shop.ask("SELECT min(price) FROM hats")


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "statements",
    [
        [RAISE_PRICES],
        ["SELECT raise_prices()"],
        ["BEGIN", RAISE_PRICES, "COMMIT"],
        ["BEGIN", "SELECT raise_prices()", "END"],
        ["BEGIN", f"{RAISE_PRICES}; COMMIT"],
        ["BEGIN", f"ROLLBACK; {RAISE_PRICES}"],
        ["BEGIN", "SELECT 1", "COMMIT", RAISE_PRICES],
        [f"BEGIN READ WRITE; {RAISE_PRICES}; COMMIT"],
        ["DISCARD ALL", RAISE_PRICES],
        ["RESET ALL", "SET default_transaction_read_only = off", RAISE_PRICES],
        ["ALTER TABLE hats ALTER price TYPE int USING price * 100"],
        ["SELECT version_num FROM alembic_version", "\\connect", RAISE_PRICES],
    ],
    ids=" | ".join,
)
async def test_work_without_its_history_row_is_refused(
    shop: Shop, statements: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    migration = shop.migrate(*statements, HISTORY, driver="psql", is_repeat=True)
    shop.grant()
    assert (await migration, await read_price(shop)) == (1, 5)
    cause, remedy = find_stop(capfd.readouterr().out)
    assert cause.startswith(UNREPEATABLE)
    assert "price" in cause
    assert "--pause" not in remedy


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("block", [(), ("BEGIN", "COMMIT")], ids=["autocommit", "batch"])
async def test_each_driver_is_refused(shop: Shop, driver: str, block: tuple[str, ...]) -> None:
    migration = shop.migrate(*block[:1], RAISE_PRICES, *block[1:], HISTORY, driver=driver, is_repeat=True)
    assert (await migration, await read_price(shop)) == (1, 5)


@pytest.mark.parametrize("driver", DRIVERS)
async def test_after_a_transaction_with_its_history_row_all_is_allowed(shop: Shop, driver: str) -> None:
    reads = ("SELECT 1", "BEGIN", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "SELECT FROM hats", "COMMIT")
    atomic = ("BEGIN", RAISE_PRICES, HISTORY, "COMMIT")
    later = (RAISE_PRICES, "BEGIN", RAISE_PRICES, "COMMIT", *(["\\connect", RAISE_PRICES] if driver == "psql" else []))
    assert await shop.migrate(*reads, *atomic, *later, driver=driver, is_repeat=True) == 0
    assert await read_price(shop) == 5 * 100 ** (4 if driver == "psql" else 3)


async def test_a_repeat_without_a_guard_is_refused(shop: Shop, capfd: pytest.CaptureFixture[str]) -> None:
    migration = shop.migrate(RAISE_PRICES, HISTORY, driver="asyncpg", is_repeat=True, pool_size=3)
    assert (await migration, await read_price(shop)) == (1, 5)
    cause, _ = find_stop(capfd.readouterr().out)
    assert cause.startswith(UNREPEATABLE)


async def test_a_repeat_can_give_way(shop: Shop) -> None:
    report = await shop.begin_report("hats")
    migration = shop.migrate("BEGIN", "ALTER TABLE hats ADD note text", HISTORY, "COMMIT", is_repeat=True)
    await shop.until_migration("wait_event_type = 'Lock'")
    assert await read_price(shop) == 5
    await report.execute("COMMIT")
    assert (await migration, await shop.list_columns(), shop.list_kinds()) == (0, "id name price note", "news")


async def test_django_resumes_an_atomic_migration_but_no_other(shop: Shop) -> None:
    folder = shop.directory / "store" / "migrations"
    folder.mkdir(parents=True)
    (folder / "__init__.py").touch()
    (shop.directory / "settings.py").write_text(DJANGO_SETTINGS)

    def write_migration(number: int, *statements: str, atomic: bool) -> None:
        dependencies = [("store", f"m{number - 1}")] if number else []
        text = DJANGO_MIGRATION.format(atomic=atomic, dependencies=dependencies, statements=list(statements))
        (folder / f"m{number}.py").write_text(text)

    def migrate(*, is_repeat: bool) -> asyncio.Task[int]:
        arguments = ("migrate", "--settings=settings", f"--pythonpath={shop.directory}")
        return shop.migrate(*arguments, driver="django", is_repeat=is_repeat)

    assert await migrate(is_repeat=False) == 0
    assert await migrate(is_repeat=True) == 0
    write_migration(0, RAISE_PRICES, atomic=True)
    write_migration(1, RAISE_PRICES, "SELECT pg_sleep(600)", atomic=False)
    interrupted = migrate(is_repeat=True)
    await shop.until_migration("wait_event = 'PgSleep'")
    await shop.ask("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
    assert (await interrupted, await read_price(shop)) == (1, 50_000)
    assert (await migrate(is_repeat=True), await read_price(shop)) == (1, 50_000)
