"""Undoes transactions on a real server, by way of its backups."""

import pytest

from flightmode.cli.undo_report import format_undo_outcome, format_undo_plan
from flightmode.errors import UndoRefused
from tests.integration.mistakes import Shop
from tests.integration.undo_setup import shop
from tests.integration.undo_traps_setup import FUNCTIONS, OWNED

__all__ = ["shop"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


async def contents(shop: Shop, *tables: str, database: str = "postgres") -> list[str]:
    queries = (f"SELECT '{each}', t::text FROM {each} t ORDER BY 2" for each in tables)
    return (await shop.psql(*queries, database=database)).splitlines()


SHOP = """
CREATE TABLE customers (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text);
CREATE TABLE orders (
  id int PRIMARY KEY, customer int REFERENCES customers ON DELETE CASCADE,
  referrer int REFERENCES customers ON DELETE SET NULL, price numeric, note text,
  twice numeric GENERATED ALWAYS AS (price * 2) STORED
);
CREATE TABLE audit (what text);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.audit VALUES (TG_OP); RETURN NULL; END';
INSERT INTO customers (name) SELECT 'c' || n FROM generate_series(1, 5) n;
INSERT INTO orders SELECT n, n % 5 + 1, 1, n, 'x' FROM generate_series(1, 100) n;
CREATE TRIGGER audit AFTER INSERT OR DELETE ON customers FOR EACH ROW EXECUTE FUNCTION audit();
ALTER TABLE customers ENABLE ALWAYS TRIGGER audit;
CREATE TABLE serials (id serial PRIMARY KEY); INSERT INTO serials SELECT FROM generate_series(1, 9)
"""


async def test_a_transaction_is_undone_and_later_writes_stay_and_the_undo_can_be_undone(
    shop: Shop,
) -> None:
    tables = ("customers", "orders", "audit", "serials")
    await shop.psql(SHOP)
    before = await contents(shop, *tables)
    mistake = await shop.mistake(
        "BEGIN; SAVEPOINT a; UPDATE orders SET price = 0; RELEASE a; DELETE FROM customers "
        "WHERE id = 1; SAVEPOINT b; DELETE FROM orders; ROLLBACK TO b; "
        "INSERT INTO orders VALUES (500, 2); TRUNCATE serials RESTART IDENTITY; COMMIT"
    )
    await shop.psql(
        "INSERT INTO orders VALUES (600, 2)",
        "UPDATE orders SET price = 77 WHERE id = 1",
        "UPDATE orders SET note = 'later' WHERE id = 2",
        "VACUUM FULL orders",
    )
    damaged = await contents(shop, *tables)
    done = await shop.undo(mistake)
    after = await contents(shop, *tables)
    assert {*before} - {*after} == {"orders|(1,2,1,1,x,2)", "orders|(2,3,1,2,x,4)"}
    later = {"orders|(1,2,,77,x,154)", "orders|(2,3,,0,later,0)", "orders|(600,2,,,,)"}
    assert {*after} - {*before} == later
    assert await shop.psql("SELECT nextval('serials_id_seq') > 9") == "t"
    assert await shop.psql("SELECT tgenabled FROM pg_trigger WHERE tgname = 'audit'") == "A"
    said = [*format_undo_plan(done), *format_undo_outcome(done)]
    counts = "78 updated rows to change back, 20 deleted rows to put back, 1 inserted row to remove"
    assert f"public.orders: {counts}" in said
    assert "    id=1: referrer is NULL, was 1; price is 77, was 1" in said
    assert said[-1] == f"To take this undo back: flightmode undo {done.reverse}"
    assert done.kept is not None
    (overwritten,) = done.kept.glob("orders.*.overwritten.csv")
    assert "3,4,,0,x" in overwritten.read_text().splitlines()
    assert not shop.restoring.scratch.room.exists()

    await shop.undo(done.reverse)
    assert await contents(shop, *tables) == damaged


async def test_a_dropped_schema_comes_back_with_the_rows_that_its_transaction_changed(
    shop: Shop,
) -> None:
    await shop.psql(
        "CREATE DATABASE l ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0 OWNER app",
        "ALTER DATABASE l SET work_mem = '7MB'",
        "ALTER DATABASE l CONNECTION LIMIT 17",
        "REVOKE CONNECT ON DATABASE l FROM PUBLIC",
    )
    await shop.psql(
        "CREATE SCHEMA büro CREATE TABLE größen (id int PRIMARY KEY, wört text)",
        "INSERT INTO büro.größen VALUES (1, 'süß')",
        "CREATE TABLE notes AS SELECT 1 AS n; CREATE TABLE migrätions (näme text PRIMARY KEY)",
        "CREATE FUNCTION apart() RETURNS int RETURN 1",
        database="l",
    )
    tables = ("büro.größen", "notes", "migrätions")
    before = await contents(shop, *tables, database="l")
    mistake = await shop.mistake(
        "DROP SCHEMA büro CASCADE; DROP TABLE notes; DROP FUNCTION apart; INSERT INTO migrätions VALUES ('ä')",
        database="l",
    )
    done = await shop.undo(mistake)
    assert await contents(shop, *tables, database="l") == before
    assert done.dropped is not None
    assert [each.what for each in done.dropped.missing] == ["function public.apart()"]

    facts = (
        "SELECT datdba, encoding, datcollate, datconnlimit, setconfig, "
        "ARRAY(SELECT unnest(datacl)::text ORDER BY 1) FROM pg_database "
        "JOIN pg_db_role_setting ON setdatabase = oid WHERE datname = 'l'"
    )
    settings = await shop.psql(facts)
    await shop.psql(OWNED, database="l")
    await shop.undo(await shop.mistake("DROP DATABASE l"))
    assert await shop.psql(FUNCTIONS, "SELECT sum(g) FROM t", database="l") == "(modest,f,)\n3"
    assert await contents(shop, *tables, database="l") == before
    assert await shop.psql(facts) == settings


async def test_a_transaction_with_other_ddl_is_refused_and_nothing_changes(shop: Shop) -> None:
    await shop.psql("CREATE TABLE t AS SELECT 1 AS a, 2 AS b")
    mistake = await shop.mistake("ALTER TABLE t DROP b; UPDATE t SET a = 5")
    with pytest.raises(UndoRefused, match=r"created or altered table public\.t") as refusal:
        await shop.undo(mistake)
    assert refusal.value.hint_text.startswith("flightmode restore --at ")
    assert await shop.psql("TABLE t") == "5"
    assert not list(shop.restoring.scratch.room.parent.glob("*undo*"))


async def test_a_dropped_table_comes_back_once_and_not_in_a_dry_run(shop: Shop) -> None:
    await shop.psql(SHOP, "CREATE VIEW names AS SELECT name FROM customers", OWNED)
    before = await contents(shop, "customers", "names", "audit")
    mistake = await shop.mistake("DROP TABLE customers, t CASCADE")
    plan = await shop.undo(mistake, yes=False)
    assert '"public"."customers" comes back with 5 rows.' in format_undo_plan(plan)
    assert await shop.psql("SELECT to_regclass('customers')") == ""
    done = await shop.undo(mistake)
    assert done.dropped is not None
    assert done.dropped.missing == ()
    assert await shop.psql(FUNCTIONS, "SELECT sum(g) FROM t") == "(modest,f,)\n3"
    assert await shop.psql("SELECT count(*) FROM pg_constraint WHERE contype = 'f'") == "2"
    with pytest.raises(UndoRefused, match=r"a table public\.customers exists today"):
        await shop.undo(mistake)
    assert await contents(shop, "customers", "names", "audit") == before


async def test_a_repeated_undo_leaves_alone_what_happened_to_the_repaired_rows(shop: Shop) -> None:
    await shop.psql(
        "CREATE TABLE t (id int PRIMARY KEY, n int)",
        "INSERT INTO t SELECT n, n FROM generate_series(1, 4) n",
    )
    mistake = await shop.mistake("DELETE FROM t WHERE id = 1; UPDATE t SET n = 0")
    await shop.psql("UPDATE t SET n = 9 WHERE id = 4")
    await shop.undo(mistake)
    await shop.psql("DELETE FROM t WHERE id = 1; UPDATE t SET n = 7 * (id - 2) WHERE id < 4")
    second = await shop.undo(mistake, overwrite=True)
    assert await contents(shop, "t") == ["t|(2,0)", "t|(3,7)", "t|(4,4)"]
    await shop.undo(second.reverse)
    await shop.undo(mistake, overwrite=True)
    assert await contents(shop, "t") == ["t|(2,0)", "t|(3,7)", "t|(4,4)"]
