"""Outages in which no database machine dies.  contributing/outages.md has their sources."""

import asyncio
import random
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import psycopg

from bench.alerts.outage_shop import Shop
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.cluster.host_names import APP

END_SESSIONS = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'app'"


async def proxy_killed(shop: Shop) -> None:
    """The proxy is killed, and nothing restarts it."""
    shop.live.cluster.find_process(APP, "proxy").kill()


async def proxy_frozen(shop: Shop) -> None:
    """The proxy's machine stops, and closes no connection."""
    shop.live.cluster.find_process(APP, "proxy").send_signal(signal.SIGSTOP)


async def lock_queue(shop: Shop) -> None:
    """ALTER TABLE waits behind a long query, and the customers wait behind it."""
    report = await shop.connect(direct=True)
    await report.execute("BEGIN; SELECT count(*) FROM products")
    shop.background(report.execute("SELECT pg_sleep(600)"))
    shop.background(shop.hold("ALTER TABLE products ADD note text", direct=True))


async def wraparound(shop: Shop) -> None:
    """Transaction IDs run out.  The catalog makes a table old, and a lock keeps vacuum from it."""
    old = "((txid_current() + 2149483648) % 4294967296)::text::xid"
    await shop.hold("CREATE TABLE archive ()", direct=True)
    await shop.hold("BEGIN; LOCK archive IN SHARE MODE", direct=True)
    await shop.admin(
        f"UPDATE pg_class SET relfrozenxid = {old} WHERE relname = 'archive'",
        f"UPDATE pg_database SET datfrozenxid = {old} WHERE datname = 'ledger'",
        r"\connect postgres",
        "VACUUM FREEZE",
    )


async def damaged_page(shop: Shop) -> None:
    """One bit of the prices flips.  VACUUM FULL gives a copy that is not in PostgreSQL's cache."""
    await shop.admin("SET ROLE app", "CREATE TABLE cold AS TABLE prices", "VACUUM FULL cold")
    ((name,),) = await shop.live.sql(shop.primary, "SELECT pg_relation_filepath('cold')")
    path = locations_of(shop.live.cluster.config, shop.primary).data_dir / name
    page = bytearray(path.read_bytes())
    page[8000] ^= 1
    path.write_bytes(page)
    await shop.admin("ALTER TABLE prices RENAME TO warm; ALTER TABLE cold RENAME TO prices")


async def no_connections(shop: Shop) -> None:
    """Another program takes all connections, and three workers retry together every 10 s."""

    async def take_all() -> None:
        with suppress(psycopg.OperationalError):
            while True:
                await shop.connect(direct=True)

    async def worker(dice: random.Random) -> None:
        while True:
            if link := await shop.request(None, dice):
                await link.close()
            await asyncio.sleep(10 - time.monotonic() % 10)

    await shop.admin(END_SESSIONS)
    await take_all()
    for seed in range(3):
        shop.background(worker(random.Random(seed)))


async def website_500(shop: Shop) -> None:
    """The website answers with HTTP 500, while the database serves the other clients."""
    shop.site[0] = 500


async def idle_locked_out(shop: Shop) -> None:
    """At night, the application's role loses its right to log in."""
    await shop.admin("ALTER ROLE app NOLOGIN", END_SESSIONS)


async def integer_key(shop: Shop) -> None:
    """The orders' key reaches the end of `integer`, though its sequence could go on."""
    await shop.admin("ALTER SEQUENCE orders_id_seq AS bigint", "SELECT setval('orders_id_seq', 2147483647)")


async def slow_plan(shop: Shop) -> None:
    """The dashboard's query takes 8 s.  It sleeps, where a bad plan would use the processor."""
    await shop.admin("CREATE OR REPLACE VIEW dashboard AS SELECT count(*) FROM pg_sleep(8)")


async def missing_table(shop: Shop) -> None:
    """Every page needs a table that no migration has created."""
    await shop.admin("ALTER TABLE products RENAME TO old_products")


async def read_only(shop: Shop) -> None:
    """The database becomes read-only by default."""
    await shop.admin("ALTER DATABASE ledger SET default_transaction_read_only = on", END_SESSIONS)


async def password_changed(shop: Shop) -> None:
    """The server gets another password than the application has."""
    await shop.admin("ALTER ROLE app PASSWORD 'rotated'", END_SESSIONS)


async def leaked_transactions(shop: Shop) -> None:
    """Transactions that nobody ends take the proxy's whole pool."""
    for _ in range(shop.live.cluster.config.proxy.pool_size):
        await shop.hold("BEGIN; SELECT 1")


async def long_delete(shop: Shop) -> None:
    """A long DELETE holds the rows that orders need."""
    link = await shop.connect()
    await link.execute("BEGIN; DELETE FROM products")
    shop.background(link.execute("SELECT pg_sleep(600)"))


QUIET = (no_connections, idle_locked_out)
"""These begin without customers."""
OUTAGES: dict[str, Callable[[Shop], Awaitable[None]]] = {
    each.__name__.replace("_", "-"): each
    for each in (
        *(integer_key, slow_plan, missing_table, read_only, password_changed),
        *(leaked_transactions, long_delete, proxy_killed, proxy_frozen, lock_queue),
        *(wraparound, damaged_page, no_connections, website_500, idle_locked_out),
    )
}
