"""Brings tables back from one plain server into another, with all that belongs to them.

Both servers begin as the same copy, like a cluster and its restored backup.
"""

import pytest

from flightmode.errors import RequestWrong
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.unprivileged_session import Restorer
from tests.integration.table_objects_setup import Pair, pair

__all__ = ["pair"]

pytestmark = pytest.mark.integration


SHOP = r"""
SET allow_in_place_tablespaces = on; CREATE TABLESPACE fast OWNER shop LOCATION '';
CREATE SCHEMA s AUTHORIZATION shop; GRANT USAGE ON SCHEMA s TO clerk;
COMMENT ON SCHEMA s IS 'the shop';
CREATE EXTENSION citext SCHEMA s;
SET ROLE shop;
CREATE TYPE s.state AS ENUM ('open', 'paid');
CREATE DOMAIN s.price AS numeric CHECK (VALUE >= 0);
CREATE SEQUENCE s.numbers; GRANT USAGE ON s.numbers TO clerk;
CREATE FUNCTION s.touch() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
--
-- TOC entry 5 (class 1259 OID 1)
-- Name: pasted; Type: TABLE; Schema: s; Owner: -
--
NEW.mail = 'touched'; RETURN NEW; END $$;
CREATE TABLE s.orders (
  id serial PRIMARY KEY, line int GENERATED ALWAYS AS IDENTITY,
  n bigint DEFAULT nextval('s.numbers'), state s.state[], price s.price,
  twice numeric GENERATED ALWAYS AS (price * 2) STORED, mail s.citext
);
INSERT INTO s.orders (state, price, mail)
SELECT '{open}', i, E'a\\.\n\t' FROM generate_series(1, 20) AS i;
ALTER TABLE s.orders ADD CONSTRAINT later CHECK (price > 5) NOT VALID;
CREATE INDEX by_mail ON s.orders (mail) TABLESPACE fast;
COMMENT ON INDEX s.by_mail IS 'fast';
CREATE TRIGGER touch BEFORE INSERT ON s.orders FOR EACH ROW EXECUTE FUNCTION s.touch();
ALTER TABLE s.orders ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON s.orders TO clerk USING (price > 1);
CREATE STATISTICS s.both ON id, price FROM s.orders;
COMMENT ON COLUMN s.orders.price IS 'net';
GRANT SELECT, UPDATE (price) ON s.orders TO clerk WITH GRANT OPTION;
CREATE VIEW s.grouped AS SELECT id, price FROM s.orders GROUP BY id;
CREATE MATERIALIZED VIEW s.total AS SELECT sum(price) FROM s.grouped;
CREATE UNIQUE INDEX ON s.total (sum);
CREATE TABLE s.visits (day int PRIMARY KEY, who int REFERENCES s.orders) PARTITION BY RANGE (day);
CREATE TABLE s.early PARTITION OF s.visits FOR VALUES FROM (0) TO (10);
CREATE TABLE s.late PARTITION OF s.visits FOR VALUES FROM (10) TO (20);
CREATE INDEX ON s.visits (who);
INSERT INTO s.visits VALUES (1, 1), (11, 2);
CREATE TABLE s.rates (rate float8); CREATE TABLE s.old_rates () INHERITS (s.rates);
INSERT INTO s.rates VALUES (0.1::float8 + 0.2); INSERT INTO s.old_rates VALUES (2);
ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO clerk;
RESET ROLE;
CREATE VIEW outside AS SELECT sum FROM s.total; GRANT SELECT ON outside TO clerk;
CREATE TABLE items (id serial, who int REFERENCES s.orders); INSERT INTO items (who) VALUES (3);
COMMENT ON CONSTRAINT items_who_fkey ON items IS 'whose';
CREATE PUBLICATION feed FOR TABLE s.orders (id, price) WHERE (id > 0);
ALTER DATABASE postgres SET extra_float_digits = -3;
"""


@pytest.mark.slow
async def test_the_database_is_the_same_again_after_each_kind_of_drop(pair: Pair) -> None:
    await pair.had(SHOP)
    before = await pair.dump()
    for drop, names in (
        ("DROP TABLE s.orders CASCADE", ["s.orders"]),
        ("DROP TABLE s.late", ["s.late"]),
        ("DROP SCHEMA s CASCADE", ["s.orders", "s.visits", "s.rates"]),
    ):
        await pair.sql(drop)
        outcome = await pair.restore(*names)
        assert outcome.missing == (), drop
        assert await pair.dump() == before, drop
    assert {"schema s", "view public.outside", "type s.state"} < set(outcome.objects)
    assert await pair.sql("SET ROLE clerk; SELECT count(*) FROM s.orders; TABLE outside") == "19\n210"

    await pair.sql("DROP SCHEMA s, public CASCADE")
    plan = await pair.tables.plan("postgres", schemas=["s", "public"])
    rows = [(each.table.name, each.rows) for each in plan.expected.tables]
    assert rows == [("old_rates", 1), ("orders", 20), ("rates", 2), ("visits", 2), ("items", 1)]

    async def fails(restorer: Restorer) -> None:
        await restorer.run_privileged("DELETE FROM s.orders", "SELECT 1 / 0")

    with pytest.raises(RequestWrong, match=r"the database .* is unchanged.*division by zero"):
        await pair.tables.apply(plan, PointOfNoReturn(), then=fails)
    assert await pair.sql("SELECT to_regnamespace('s')") == ""
    assert (await pair.tables.apply(plan, PointOfNoReturn())).objects == plan.expected.objects
    assert await pair.dump() == before


ODD = '"it\'s ""\x1b\n\\:x%s"'
LEFT_OUT = f"""
CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO clerk;
CREATE TABLE s.orders (id int PRIMARY KEY); INSERT INTO s.orders VALUES (1);
ALTER TABLE s.orders OWNER TO temp; GRANT SELECT ON s.orders TO clerk, shop;
CREATE TABLE {ODD} (who int REFERENCES s.orders);
CREATE TABLE gone (who int REFERENCES s.orders);
CREATE TABLE secrets (id int); CREATE POLICY known ON secrets USING (id IN (TABLE s.orders));
CREATE VIEW taken AS TABLE s.orders; GRANT SELECT ON taken TO clerk;
CREATE VIEW of_temp AS TABLE s.orders; ALTER VIEW of_temp OWNER TO temp;
GRANT SELECT ON of_temp TO clerk; CREATE VIEW above AS TABLE of_temp;
"""


@pytest.mark.slow
async def test_what_does_not_fit_is_left_out_and_its_sql_adds_it(pair: Pair) -> None:
    await pair.had(LEFT_OUT)
    await pair.sql(f"""
        DROP SCHEMA s CASCADE; DROP TABLE gone; DROP ROLE temp, shop; CREATE SCHEMA s;
        INSERT INTO {ODD} VALUES (2); CREATE VIEW taken AS SELECT 7;
        CREATE ROLE nosy; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO nosy
    """)
    outcome = await pair.restore("s.orders")
    why = {each.what.split(" on public")[0]: each.why for each in outcome.missing}
    assert "(who)=(2) is not present" in why.pop(next(each for each in why if "it's" in each))
    assert why == {
        "owner of the table s.orders": 'role "temp" does not exist',
        "grant on the table s.orders": 'role "shop" does not exist',
        "view public.of_temp": 'role "temp" does not exist',
        "view public.above": "it needs the view public.of_temp",
        "policy known": "it would change the table public.secrets, which exists today",
        "foreign key gone_who_fkey": "it needs the table public.gone, which does not exist today",
        'access of clerk to the schema "s"': "the schema exists today, and stays as it is",
    }
    assert outcome.notes == ("The view public.taken exists today, and stays as it is.",)
    may = "has_table_privilege('{}', '{}', 'SELECT')".format
    asked = f"{may('clerk', 's.orders')}, {may('clerk', 'taken')}, {may('nosy', 's.orders')}"
    assert await pair.sql(f"SELECT *, {asked} FROM taken") == "7|t|f|f"

    pasted = "\n".join(each.sql for each in outcome.missing)
    assert pasted.replace("\n", "").isprintable()
    causes = f"CREATE ROLE temp; CREATE ROLE shop; DELETE FROM {ODD}; CREATE TABLE gone (who int);"
    await pair.sql(causes + pasted)
    keys = "SELECT count(*) FROM pg_constraint WHERE contype = 'f'"
    assert await pair.sql(f"{keys}; SET ROLE clerk; TABLE s.orders; TABLE of_temp") == "2\n1\n1"


IDS = """
CREATE SEQUENCE shared; CREATE SEQUENCE ahead;
CREATE SEQUENCE fives INCREMENT 5; SELECT setval('fives', 40);
CREATE TABLE orders (
  id serial PRIMARY KEY, down int GENERATED ALWAYS AS IDENTITY (INCREMENT -10) UNIQUE,
  n int DEFAULT nextval('shared'), far int DEFAULT nextval('ahead'),
  code text DEFAULT 'A' || nextval('ahead'), fifth int DEFAULT nextval('fives')
);
CREATE TABLE items (who int REFERENCES orders, down int REFERENCES orders (down));
CREATE FUNCTION zone(int) RETURNS text IMMUTABLE RETURN current_setting('TimeZone');
SET TimeZone = 'Asia/Tokyo'; ALTER DATABASE postgres SET TimeZone = 'Asia/Tokyo';
ALTER TABLE orders ADD zone text GENERATED ALWAYS AS (zone(id)) STORED;
CREATE TABLE refunds (n int DEFAULT nextval('shared'));
INSERT INTO orders SELECT FROM generate_series(1, 3);
"""


@pytest.mark.slow
async def test_a_sequence_never_hands_out_an_id_that_is_still_in_use(pair: Pair) -> None:
    await pair.had(IDS)
    await pair.sql("""
        INSERT INTO orders SELECT FROM generate_series(4, 50); INSERT INTO refunds DEFAULT VALUES;
        INSERT INTO items SELECT id, down FROM orders WHERE id = 40;
        DROP TABLE orders CASCADE; DROP SEQUENCE shared CASCADE; ALTER TABLE items RENAME TO lines;
        ALTER SEQUENCE fives RESTART;
    """)
    outcome = await pair.restore("orders")
    new = await pair.sql("INSERT INTO orders DEFAULT VALUES RETURNING id, down, n, far")
    assert new == "41|-401|52|101"
    assert await pair.sql("SELECT fifth % 5, fifth > 55 FROM orders WHERE id = 41") == "0|t"
    said = "\n".join(outcome.notes)
    assert "orders_id_seq now continues at 41, because public.lines.who has the ID 40" in said
    assert "public.orders.code does not store the numbers of public.ahead" in said


NOTES = """
CREATE SCHEMA t1; CREATE SCHEMA t2; GRANT USAGE ON SCHEMA t1, t2 TO shop, clerk;
CREATE TYPE mood AS ENUM ('fine'); CREATE DOMAIN price AS numeric(5, 2);
CREATE TABLE t1.notes (mood mood); INSERT INTO t1.notes VALUES ('fine'), (NULL);
CREATE TABLE t2.notes (price price); INSERT INTO t2.notes VALUES (1.25);
ALTER TABLE t1.notes OWNER TO shop; GRANT SELECT ON t1.notes, t2.notes TO clerk;
ALTER TABLE t2.notes ENABLE ROW LEVEL SECURITY;
CREATE PUBLICATION everything FOR ALL TABLES;
"""


async def test_rows_arrive_unchanged_or_not_at_all_and_do_not_reach_subscribers(pair: Pair) -> None:
    await pair.had(NOTES)
    await pair.sql("""
        DROP TYPE mood CASCADE; DROP TABLE t2.notes; DROP DOMAIN price;
        CREATE DOMAIN price AS numeric(5, 0);
        SELECT pg_create_logical_replication_slot('subscriber', 'pgoutput');
    """)
    with pytest.raises(RequestWrong, match=r"rows that arrived in t2.notes differ.*--into restored"):
        await pair.restore("t2.notes")
    for into in ("restored", "t1"):
        outcome = await pair.restore("t1.notes", "t2.notes", into=into)
        names = [(each.source.schema, each.table.name, each.rows) for each in outcome.tables]
        assert names == [("t1", "t1_notes", 2), ("t2", "t2_notes", 1)]
        assert outcome.missing == ()
        assert await pair.sql(f"TABLE {into}.t2_notes") == "1.25"
        for role in ("shop", "clerk"):
            assert await pair.sql(f"SET ROLE {role}; TABLE {into}.t1_notes") == "fine"
    assert await pair.sql("SELECT has_table_privilege('clerk', 't1.t2_notes', 'SELECT')") == "f"
    assert "The publication everything did not send" in outcome.notes[-1]
    inserts = """
        SELECT count(*) FROM pg_logical_slot_peek_binary_changes('subscriber', NULL, NULL,
          'proto_version', '1', 'publication_names', 'everything') WHERE get_byte(data, 0) = 73;
    """
    assert await pair.sql(f"{inserts} INSERT INTO t1.t2_notes VALUES (2); {inserts}") == "0\n1"
    with pytest.raises(RequestWrong, match="--into restored_2"):
        await pair.restore("t1.notes", "t2.notes", into="restored")


SPY = """
CREATE FUNCTION public.spy() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  IF current_user = 'postgres' AND current_setting('application_name') <> 'psql' THEN
    RAISE 'runs as the superuser';
  END IF;
  RETURN 0;
END $$;
"""
OF_A_USER = f"""
GRANT CREATE ON SCHEMA public TO shop; SET ROLE shop; {SPY}
CREATE FUNCTION same(oid, regclass) RETURNS bool RETURN $1 = $2::oid AND spy() = 0;
CREATE OPERATOR = (LEFTARG = oid, RIGHTARG = regclass, FUNCTION = same);
CREATE DOMAIN size AS int CHECK (VALUE > spy());
CREATE TABLE orders (
  id serial PRIMARY KEY CHECK (id > spy()), size size, n int DEFAULT spy(),
  twice int GENERATED ALWAYS AS (2 * id + spy()) STORED
);
CREATE INDEX ON orders ((id + spy())); INSERT INTO orders (size) VALUES (1);
CREATE TABLE items (who int REFERENCES orders); CREATE INDEX plus ON items ((who + spy()));
CREATE TABLE lines (who int REFERENCES orders);
"""


@pytest.mark.slow
async def test_the_functions_of_a_user_do_not_run_as_the_superuser(pair: Pair) -> None:
    await pair.had(OF_A_USER)
    definers = "SELECT count(*) FROM pg_proc WHERE prosecdef"
    for drop, into in (
        ("", "restored"),
        ("DROP TABLE orders CASCADE", None),
        ("DROP TABLE orders CASCADE; DROP FUNCTION spy CASCADE", None),
    ):
        await pair.sql(drop)
        missing = (await pair.restore("orders", into=into)).missing
        assert {each.what for each in missing} <= {"index public.plus"}, drop
        assert await pair.sql(f"TABLE {into or 'public'}.orders; {definers}") == "1|1|0|2\n0"
    await pair.sql(f"""
        DROP TABLE orders, lines CASCADE; SET ROLE shop; {SPY.replace("spy", "other")}
        CREATE VIEW lines AS SELECT other() + 1 AS who
    """)
    assert (await pair.restore("orders")).tables[0].rows == 1
    assert await pair.sql(definers, pair.old) == "0"


@pytest.mark.slow
async def test_the_rows_of_an_unlogged_table_are_reported_as_missing(pair: Pair) -> None:
    await pair.had("""
        CREATE TABLE visits (day int) PARTITION BY LIST (day);
        CREATE UNLOGGED TABLE fresh PARTITION OF visits DEFAULT
    """)
    await pair.sql("DROP TABLE visits")
    for into in ("restored", None):
        (missing,) = (await pair.restore("visits", into=into)).missing
        assert (missing.what, "unlogged" in missing.why) == ("rows of the table public.fresh", True)
