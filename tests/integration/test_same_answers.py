"""After `undo` and `restore --table`, the application gets the answers of the original.

Two plain servers begin as the same copy.  One gets the mistake, and the other is the moment before.
"""

import pytest

from flightmode.errors import RequestWrong, UndoRefused
from tests.integration.same_answers_setup import Shop, shop, undo
from tests.integration.table_objects_setup import pair

__all__ = ["pair", "shop"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


SALES = """
CREATE TABLE sales (id int PRIMARY KEY, at timestamptz, f float8, note text);
CREATE TABLE zones (shift int); INSERT INTO zones VALUES (0);
CREATE FUNCTION shift() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  IF session_user = 'postgres' AND current_setting('application_name') <> 'psql' THEN
    RAISE 'runs in a session of the superuser';
  END IF;
  RETURN (SELECT shift FROM zones);
END $$;
CREATE FUNCTION day(t timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN t::date + shift(); END';
ALTER TABLE sales ADD sold date GENERATED ALWAYS AS (day(at)) STORED,
  ADD CHECK (day(at) >= '2026-01-01');
CREATE INDEX by_day ON sales (day(at));
CREATE TABLE log (at timestamptz) PARTITION BY LIST (day(at));
CREATE TABLE first PARTITION OF log FOR VALUES IN ('2026-01-01');
CREATE TABLE other PARTITION OF log DEFAULT;
INSERT INTO sales VALUES (1, '2026-01-01 00:30+01', 0.1::float8 + 0.2);
INSERT INTO log SELECT at FROM sales;
CREATE MATERIALIZED VIEW years AS SELECT extract(year FROM at) AS y, count(*) FROM sales GROUP BY 1;
INSERT INTO sales VALUES (2, '2026-05-05');
ALTER TABLE sales ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON sales TO shop USING (id = 1);
"""
ANSWERS = """
SET enable_seqscan = off; SET extra_float_digits = 3;
SELECT * FROM sales WHERE day(at) = '2026-01-01'; TABLE years; TABLE first;
"""


async def test_expressions_run_under_the_databases_own_settings_and_never_as_superuser(
    shop: Shop,
) -> None:
    await shop.had(SALES)
    before, dump = await shop.sql(ANSWERS), await shop.dump(shop.pair.old)
    assert "0.30000000000000004||2026-01-01\n2026|1\n" in before
    repair = await shop.mistake("UPDATE sales SET f = 0.3; DELETE FROM log", "sales,first")
    assert await undo(repair) == []
    assert await shop.sql(ANSWERS) == before
    await shop.sql("DROP TABLE sales, log CASCADE")
    assert (await shop.pair.restore("s.sales", "s.log")).missing_descriptions == []
    assert await shop.sql(ANSWERS) == before
    outcome = await shop.undo_drop()
    assert outcome.missing_descriptions == []
    assert await shop.sql(ANSWERS) == before
    assert await shop.dump(shop.pair.today) == dump
    assert await shop.pair.sql("SELECT to_regrole('flightmode_restore')") == ""


WHOLE = """
RESET ROLE; CREATE EXTENSION citext; CREATE TABLE settings (name citext PRIMARY KEY, is_ours bool);
INSERT INTO settings VALUES ('a', false); CREATE PUBLICATION feed FOR ALL TABLES;
CREATE TABLE rates (rate int); INSERT INTO rates VALUES (3);
CREATE FUNCTION rate() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT rate FROM s.rates';
CREATE MATERIALIZED VIEW prices AS SELECT rate();
CREATE OR REPLACE FUNCTION rate() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT rate FROM rates';
CREATE SEQUENCE apart; SELECT nextval('apart'); SELECT lo_from_bytea(7, 'seven');
GRANT SELECT ON LARGE OBJECT 7 TO clerk; COMMENT ON LARGE OBJECT 7 IS 'alone';
ALTER DATABASE shop CONNECTION LIMIT 1;
"""


async def test_a_dropped_database_with_objects_of_the_superuser_is_the_same_again(
    shop: Shop,
) -> None:
    await shop.had(WHOLE)
    before = await shop.dump(shop.pair.old)
    assert (await shop.undo_drop()).missing_descriptions == []
    assert await shop.dump(shop.pair.today) == before
    assert await shop.sql("RESET ROLE; TABLE prices") == "3"


LEGACY = """
CREATE DOMAIN size AS int; CREATE TABLE parents (id int PRIMARY KEY);
INSERT INTO parents VALUES (1);
CREATE TABLE t (id int PRIMARY KEY, parent int, price int, size size, note text);
INSERT INTO t VALUES (1, 9, -1, -1, 'a'), (2, 8, -2, -2, 'b'), (3, 1, 3, 3, 'c');
ALTER TABLE t ADD CHECK (price > 0) NOT VALID,
  ADD FOREIGN KEY (parent) REFERENCES parents NOT VALID;
ALTER DOMAIN size ADD CHECK (VALUE > 0) NOT VALID;
"""


async def test_old_rows_that_break_a_not_valid_constraint_come_back(shop: Shop) -> None:
    await shop.had(LEGACY)
    if fill := ", later = 1" if shop.pair.old.config.pg_major >= 18 else "":
        await shop.had("ALTER TABLE t ADD later int, ADD NOT NULL later NOT VALID")
    before = await shop.dump(shop.pair.old)
    script = f"UPDATE t SET price = 5{fill} WHERE id = 1; DELETE FROM t WHERE id > 1"
    repair = await shop.mistake(script, "t")
    await shop.sql("DELETE FROM parents")
    with pytest.raises(UndoRefused, match=r"\(parent\) = \(1\)"):
        await undo(repair)
    await shop.sql("INSERT INTO parents VALUES (1)")
    assert await undo(repair) == []
    assert await shop.dump(shop.pair.today) == before
    await shop.sql("DROP TABLE t")
    assert (await shop.pair.restore("s.t")).missing_descriptions == []
    assert await shop.dump(shop.pair.today) == before


async def test_a_restarted_sequence_never_gives_a_used_value_again(shop: Shop) -> None:
    await shop.had("""
        CREATE SEQUENCE a_seq; CREATE SEQUENCE apart;
        CREATE TABLE a (id int DEFAULT nextval('a_seq'));
        INSERT INTO a SELECT FROM generate_series(1, 3); SELECT setval('apart', 7);
    """)
    repair = await shop.mistake("DELETE FROM a; ALTER SEQUENCE a_seq RESTART; ALTER SEQUENCE apart RESTART", "a")
    assert await repair.find_reset_sequences() == ["s.a_seq", "s.apart"]
    await undo(repair)
    assert await shop.sql("SELECT nextval('a_seq'), nextval('apart')") == "4|8"


async def test_a_renamed_new_table_gives_up_the_names_of_its_index_and_sequence(shop: Shop) -> None:
    create = "CREATE TABLE orders (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY);"
    await shop.had(f"{create} INSERT INTO orders DEFAULT VALUES")
    await shop.sql(f"""
        DROP TABLE orders; {create} INSERT INTO orders SELECT FROM generate_series(1, 5);
        CREATE VIEW recent AS TABLE orders; ALTER TABLE orders RENAME TO later
    """)
    outcome = await shop.pair.restore("s.orders")
    assert [each.what for each in outcome.missing] == ["link from s.recent"]
    assert "The index s.orders_pkey of the table later is now called later_pkey." in outcome.notes
    insert = "INSERT INTO orders DEFAULT VALUES ON CONFLICT ON CONSTRAINT orders_pkey DO NOTHING"
    assert await shop.sql(f"{insert} RETURNING *; DROP TABLE later CASCADE") == "6|6"


async def test_large_objects_come_back_with_the_rows_that_point_to_them(shop: Shop) -> None:
    await shop.had("""
        CREATE DOMAIN lo AS oid; CREATE TABLE files (id int PRIMARY KEY, body lo, more oid[]);
        SELECT lo_from_bytea(n, repeat(n::text, 5000)::bytea) FROM generate_series(1, 4) n;
        INSERT INTO files VALUES (1, 1, '{2,3,99}')
    """)
    lengths = "SELECT length(lo_get(n)) FROM generate_series(1, 2) n"
    await shop.mistake("DELETE FROM files", "files")
    await shop.sql("SELECT lo_unlink(1); INSERT INTO files VALUES (2)")
    assert await undo(await shop.mistake("DELETE FROM files", "files")) == []
    assert await shop.sql(lengths) == "5000\n5000"
    await shop.sql("DROP TABLE files; SELECT lo_unlink(1), lo_unlink(2), lo_unlink(4), lo_put(3, 0, 'x')")
    outcome = await shop.pair.restore("s.files")
    assert await shop.sql(lengths) == "5000\n5000"
    assert [each.what for each in outcome.missing] == ["old contents of the large objects 3"]
    assert any("gone too: 4." in each for each in outcome.notes)


async def test_later_rows_move_from_the_default_partition_into_the_restored_one(shop: Shop) -> None:
    await shop.had("""
        CREATE TABLE visits (day int PRIMARY KEY) PARTITION BY RANGE (day);
        CREATE TABLE early PARTITION OF visits FOR VALUES FROM (0) TO (10);
        CREATE TABLE rest PARTITION OF visits DEFAULT; INSERT INTO visits VALUES (1)
    """)
    await shop.sql("DROP TABLE early; INSERT INTO visits VALUES (2), (20)")
    assert (await shop.pair.restore("s.early")).missing_descriptions == []
    rows = await shop.sql("SELECT tableoid::regclass, day FROM visits ORDER BY day")
    assert rows.split() == ["early|1", "early|2", "rest|20"]


COUNTED = """
CREATE TABLE items (id int PRIMARY KEY); CREATE TABLE totals (id int PRIMARY KEY, n int);
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  UPDATE totals SET n = n + CASE TG_OP WHEN 'INSERT' THEN 1 ELSE -1 END; RETURN NULL;
END $$;
CREATE TRIGGER keep AFTER INSERT OR DELETE ON items FOR EACH ROW EXECUTE FUNCTION keep();
INSERT INTO totals VALUES (1, 0); INSERT INTO items VALUES (1), (2);
CREATE TABLE clicks (page text); INSERT INTO clicks VALUES ('a'), ('a'), ('a');
CREATE FUNCTION rate() RETURNS int IMMUTABLE RETURN 2;
CREATE TABLE prices (id int PRIMARY KEY, gross int GENERATED ALWAYS AS (id * rate()) STORED);
INSERT INTO prices VALUES (1);
"""


async def test_an_undo_names_each_table_that_may_stay_wrong(shop: Shop) -> None:
    await shop.had(COUNTED)
    script = "DELETE FROM items; DELETE FROM clicks; DELETE FROM prices"
    repair = await shop.mistake(script, "items,totals,clicks,prices")
    await shop.sql("""
        INSERT INTO items VALUES (3), (4); INSERT INTO clicks VALUES ('a'), ('a');
        CREATE OR REPLACE FUNCTION rate() RETURNS int IMMUTABLE RETURN 3
    """)
    gaps = dict(each.split(": ", 1) for each in await undo(repair))
    assert gaps.keys() == {"s.totals", "s.clicks", "s.prices"}
    assert "the trigger keep" in gaps["s.totals"]


CONSTANT = """
CREATE FUNCTION is_plain() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
  RETURN session_user <> 'flightmode_restore' OR current_user <> 'postgres';
END $$;
CREATE DOMAIN size AS int CHECK (is_plain()); CREATE TABLE t (id int);
RESET ROLE; CREATE VIEW sizes AS SELECT id, '{1}'::size[] FROM t
"""


async def test_a_superusers_view_does_not_run_the_check_of_a_domain_as_superuser(
    shop: Shop,
) -> None:
    await shop.had(CONSTANT)
    before = await shop.dump(shop.pair.old)
    await shop.sql("DROP TABLE t CASCADE")
    assert (await shop.pair.restore("s.t")).missing_descriptions == []
    assert await shop.dump(shop.pair.today) == before


OWNERS = """
RESET ROLE; GRANT ALL ON SCHEMA s TO clerk;
SET ROLE {0}; CREATE FUNCTION is_{0}(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  ASSERT NOT pg_has_role('{1}', 'USAGE'), 'has the rights of {1}';
  ASSERT current_setting('marker.{1}', true) IS NULL OR session_user = 'postgres', 'met {1}';
  PERFORM set_config('marker.{0}', 'ran', false);
  RETURN true;
END $$;
CREATE TABLE of_{0} (id int CHECK (is_{0}(id))); CREATE INDEX ON of_{0} (is_{0}(id));
INSERT INTO of_{0} VALUES (1); CREATE TABLE plain_{0} AS TABLE of_{0}
"""


async def test_the_code_of_two_owners_never_shares_a_session(shop: Shop) -> None:
    await shop.had(OWNERS.format("shop", "clerk"))
    await shop.had(OWNERS.format("clerk", "shop"))
    before = await shop.dump(shop.pair.old)
    await shop.sql("DROP TABLE of_shop, of_clerk, plain_clerk")
    with pytest.raises(RequestWrong, match=r"the database .* is unchanged.*get the rights of the role"):
        await shop.pair.restore("s.of_shop", "s.of_clerk")
    assert (await shop.pair.restore("s.of_shop", "s.plain_clerk")).missing_descriptions == []
    assert (await shop.pair.restore("s.of_clerk")).missing_descriptions == []
    assert await shop.dump(shop.pair.today) == before
    outcome = await shop.undo_drop()
    assert (
        outcome.missing_descriptions,
        [each for each in outcome.notes if "ANALYZE" in each],
    ) == ([], [])
    assert await shop.dump(shop.pair.today) == before


PATHLESS = """
CREATE TABLE a (id int); CREATE TABLE b (id int); CREATE TABLE sent (id int);
CREATE FUNCTION rows_of_b(int) RETURNS bigint IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN (SELECT count(*) FROM b); END';
CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION next(int) RETURNS int IMMUTABLE LANGUAGE sql SET search_path = s
  AS 'SELECT $1 + one()';
CREATE INDEX ON a (rows_of_b(id)); CREATE INDEX ON b (next(id)); CREATE INDEX ON sent (next(id));
INSERT INTO b VALUES (1); INSERT INTO a VALUES (1); INSERT INTO sent VALUES (1);
ALTER FUNCTION next RESET ALL; RESET ROLE; CREATE PUBLICATION feed FOR ALL TABLES
"""
BY_INDEX = """
SET enable_seqscan = off; SELECT count(*) FROM a WHERE rows_of_b(id) = 1;
SELECT count(*) FROM sent WHERE next(id) = 2
"""


async def test_indexes_are_built_with_functions_that_name_objects_without_a_schema(
    shop: Shop,
) -> None:
    """PostgreSQL 17 hides the search_path from REINDEX, SET LOGGED and ANALYZE."""
    await shop.had(PATHLESS)
    before = await shop.dump(shop.pair.old)
    await shop.sql("DROP TABLE a, b, sent")
    assert (await shop.pair.restore("s.a", "s.b", "s.sent")).missing_descriptions == []
    assert await shop.sql(BY_INDEX) == "1\n1"
    outcome = await shop.undo_drop()
    assert (
        outcome.missing_descriptions,
        [each for each in outcome.notes if "ANALYZE" in each],
    ) == ([], [])
    assert await shop.sql(BY_INDEX) == "1\n1"
    assert await shop.dump(shop.pair.today) == before


@pytest.mark.parametrize("lost", ["visits", "early"])
async def test_a_partition_gets_its_part_of_an_index_on_an_sql_function(shop: Shop, lost: str) -> None:
    """PostgreSQL compares two indexes as the session has cached them: inlined, or not."""
    await shop.had("""
        CREATE FUNCTION twice(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2 * x';
        CREATE TABLE visits (day int) PARTITION BY RANGE (day);
        CREATE TABLE early PARTITION OF visits FOR VALUES FROM (0) TO (10);
        CREATE TABLE late PARTITION OF visits FOR VALUES FROM (10) TO (20);
        INSERT INTO visits VALUES (1); CREATE INDEX ON visits (twice(day)) WHERE twice(day) > 0
    """)
    before = await shop.dump(shop.pair.old)
    await shop.sql(f"DROP TABLE {lost}")
    assert (await shop.pair.restore(f"s.{lost}")).missing_descriptions == []
    assert await shop.dump(shop.pair.today) == before
