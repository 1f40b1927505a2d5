"""Kept values under the statements of ORMs, partial answers, other settings and few privileges."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from tests.integration.proxy.frames import SYNC, bind, execute, parse, query
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, Rig, say
from tests.wait import WAIT_S

pytestmark = [pytest.mark.integration, pytest.mark.slow]

STORED = "SELECT id, item FROM orders ORDER BY id"
TEA = "INSERT INTO orders (item) VALUES ('tea')"
REFUSED = ["40001", "I"]
THREE = pytest.mark.parametrize(
    "insert",
    [
        f"INSERT INTO orders (item) {rows} RETURNING id, item"
        for rows in ("VALUES ('a'), ('b'), ('c')", "SELECT * FROM UNNEST('{a,b,c}'::text[])")
    ],
    ids=["values", "unnest"],
)
RUN = bind("s") + execute() + SYNC


def stored(rig: Rig) -> list[str]:
    return [f"{key},{item}" for key, item in rig.rows(STORED)]


def add_tenant(rig: Rig, table: str) -> None:
    rig.server.sql("DROP SCHEMA IF EXISTS tenant CASCADE; CREATE SCHEMA tenant AUTHORIZATION app")
    rig.create(f"CREATE TABLE tenant.{table}")


@pytest.mark.parametrize("binding", ["client", "server"])
def test_django_keeps_the_keys_of_bulk_create(rig: Rig, binding: str) -> None:
    program = Path(__file__).with_name("django_bulk.py")
    command = [sys.executable, str(program), str(rig.proxy.port), binding]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as django:
        assert django.stdout is not None
        seen = json.loads(django.stdout.readline())
        rig.link.cut()
        django.communicate(b"\n", WAIT_S)
    assert (django.returncode, rig.rows(STORED)) == (0, [tuple(row) for row in seen])


async def test_sqlalchemy_keeps_many_binary_values_in_their_order(rig: Rig) -> None:
    key = sqlalchemy.Column("id", sqlalchemy.BigInteger, primary_key=True)
    item = sqlalchemy.Column("item", sqlalchemy.Text)
    made = sqlalchemy.Column("made", sqlalchemy.DateTime(timezone=True))
    orders = sqlalchemy.Table("orders", sqlalchemy.MetaData(), key, item, made)
    insert = orders.insert().returning(key, made, sort_by_parameter_order=True)
    url = "postgresql+asyncpg://{user}@{host}:{port}/postgres".format(**rig.address())
    items = [str(-number) for number in range(1200)]
    engine = create_async_engine(url, poolclass=sqlalchemy.NullPool)
    async with engine.begin() as connection:
        seen = (await connection.execute(insert, [{"item": one} for one in items])).all()
        await asyncio.to_thread(rig.link.cut)
    expected = [(row[0], one, row[1]) for row, one in zip(seen, items, strict=True)]
    assert rig.rows("SELECT id, item, made FROM orders ORDER BY id") == expected


@THREE
async def test_asyncpg_fetches_only_the_first_of_several_rows(rig: Rig, insert: str) -> None:
    client = await asyncpg.connect(**rig.address(), database="postgres")
    try:
        async with client.transaction():
            seen = await client.fetchrow(insert)
            await asyncio.to_thread(rig.link.cut)
    finally:
        await client.close()
    rows = rig.rows(STORED)
    assert (rows[0], [item for _, item in rows]) == (tuple(seen), ["a", "b", "c"])


@THREE
def test_a_suspended_portal_goes_on_with_true_keys(rig: Rig, insert: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN")
        seen = wire.ask(parse(insert), bind(portal="p"), execute(1, "p"), SYNC)[2:3]
        seen += wire.ask(execute(1, "p"), SYNC)[:1]
        rig.link.cut()
        seen += wire.ask(execute(0, "p"), SYNC)[:1]
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, seen)


def until_second_row(answer: bytes) -> bytes:
    return answer[: answer.index(b"\0\0\0\x01b") + 5]


@THREE
def test_an_answer_that_breaks_off_goes_on_with_true_keys(rig: Rig, insert: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN")
        rig.link.lose(Loss(b"INSERT", "answered", passes=until_second_row))
        answer = say(wire, insert)
        assert answer[1:3] == ["1,a", "2,b"]
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, answer[1:4])


@pytest.mark.parametrize(
    "moment", ["infinity", "-infinity", "1999-12-31 23:59:58.5Z", "4000-01-01 BC", "9999-01-01"]
)
def test_a_binary_time_is_kept_whatever_its_value(rig: Rig, moment: str) -> None:
    rig.create(
        "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
        f" IF NEW.made = now() THEN NEW.made = '{moment}'; END IF; RETURN NEW; END $$",
        "CREATE TRIGGER stamp BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION stamp()",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", "SET LOCAL IntervalStyle = sql_standard")
        wire.send(parse(f"{TEA} RETURNING made"), bind(values=b"\0\0\0\0\0\1\0\1"), execute(), SYNC)
        assert "D" in dict(wire.until_ready())
        rig.link.cut()
        assert say(wire, "COMMIT") == COMMITTED
    assert rig.value(f"SELECT made = '{moment}' FROM orders")


@pytest.mark.parametrize("is_prepared_inside", [False, True])
def test_an_earlier_statement_follows_the_local_search_path(
    rig: Rig, is_prepared_inside: bool
) -> None:
    table = "own" if is_prepared_inside else "orders"
    add_tenant(rig, f"{table} (id bigserial PRIMARY KEY, item text)")
    prepare = parse(f"INSERT INTO {table} (item) VALUES ('tea') RETURNING id", "s")
    choose = parse("SET LOCAL search_path = tenant") + bind() + execute()
    with rig.wire() as wire:
        say(wire, "BEGIN")
        wire.ask(choose if is_prepared_inside else b"", prepare, SYNC)
        say(wire, "COMMIT", "BEGIN")
        assert wire.ask(choose, RUN)[-3:] == ["1", "INSERT 0 1", "T"]
        rig.link.cut()
        assert say(wire, "COMMIT") == COMMITTED
    assert (rig.rows(f"TABLE tenant.{table}"), rig.orders()) == ([(1, "tea")], 0)


def test_a_parameter_never_gets_another_type_from_the_search_path(rig: Rig) -> None:
    rig.create("CREATE TABLE things (n int)")
    add_tenant(rig, "things (n real)")
    seven = b"\0\1\0\1\0\1\0\0\0\4\0\0\0\7\0\0"
    with rig.wire() as wire:
        wire.ask(parse("INSERT INTO things VALUES ($1)", "s"), SYNC)
        say(wire, "BEGIN", "SET LOCAL search_path = tenant")
        assert wire.ask(bind("s", values=seven), execute(), SYNC) == ["2", "INSERT 0 1", "T"]
        rig.link.cut()
        assert say(wire, "COMMIT") == REFUSED


@pytest.mark.parametrize("is_earlier", [True, False])
def test_a_constant_never_gets_another_time_zone(rig: Rig, is_earlier: bool) -> None:
    insert = "INSERT INTO orders (made) VALUES ('2020-01-01 00:00')"
    with rig.wire() as wire:
        if is_earlier:
            wire.ask(parse(insert, "s"), SYNC)
        say(wire, "BEGIN")
        if not is_earlier:
            wire.ask(parse(f"{insert} RETURNING id", "s"), SYNC)
        say(wire, "SET LOCAL TimeZone = 'Pacific/Chatham'")
        assert wire.ask(RUN)[-2:] == ["INSERT 0 1", "T"]
        rig.link.cut()
        assert say(wire, "COMMIT") == REFUSED


@pytest.mark.parametrize("sets_zone", [False, True])
def test_an_unanswered_pipeline_runs_an_earlier_statement_unless_it_changes_settings(
    rig: Rig, sets_zone: bool
) -> None:
    front = "SET LOCAL TimeZone = 'Pacific/Chatham'" if sets_zone else "LOCK orders"
    with rig.wire() as wire:
        wire.ask(parse(TEA, "s"), SYNC)
        say(wire, "BEGIN")
        rig.link.lose(Loss(front.encode(), "unsent"))
        answer = wire.ask(parse(front), bind(), execute(), RUN)
        assert answer[-2:] == (["40001", "E"] if sets_zone else ["INSERT 0 1", "T"])


def test_an_earlier_statement_leaves_room_for_the_isolation_level(rig: Rig) -> None:
    level = parse("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE") + bind() + execute()
    with rig.wire() as wire:
        wire.ask(parse(f"{TEA} RETURNING id", "s"), SYNC)
        say(wire, "BEGIN")
        assert wire.ask(level, RUN)[-1] == "T"
        rig.link.cut()
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, ["1,tea"])


def test_keys_are_kept_around_a_savepoint_that_has_failed(rig: Rig) -> None:
    with rig.wire() as wire:
        wire.ask(parse(f"{TEA} RETURNING id", "s"), SYNC)
        say(wire, "BEGIN")
        wire.send(query("SAVEPOINT fm_own"), RUN, parse("SELEKT"), RUN, query("ROLLBACK TO fm_own"))
        assert [wire.until_ready()[-1][1] for _ in range(4)] == [b"T", b"T", b"E", b"T"]
        wire.ask(RUN)
        rig.link.cut()
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, ["2,tea"])


def test_a_question_that_fails_inside_a_savepoint_ends_the_replay(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", TEA, "SAVEPOINT a", f"{TEA} RETURNING id", "ROLLBACK TO a")
        rig.create("SELECT setval('orders_id_seq', 9223372036854775806)")
        rig.link.cut()
        assert (say(wire, "COMMIT"), rig.orders()) == (REFUSED, 0)


def test_the_clients_operators_have_no_say(rig: Rig) -> None:
    rig.create(
        "CREATE FUNCTION yes(bigint, int) RETURNS bool LANGUAGE sql AS 'SELECT true'",
        "CREATE OPERATOR >= (FUNCTION = yes, LEFTARG = bigint, RIGHTARG = int)",
        "CREATE FUNCTION one(int, bigint) RETURNS bigint LANGUAGE sql AS 'SELECT 0::bigint'",
        "CREATE OPERATOR - (FUNCTION = one, LEFTARG = int, RIGHTARG = bigint)",
        "SELECT setval('orders_id_seq', 50)",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", "SET LOCAL search_path = public, pg_catalog", f"{TEA} RETURNING id")
        rig.create("SELECT setval('orders_id_seq', 1)")
        rig.link.cut()
        assert say(wire, "SHOW search_path")[1] == "public, pg_catalog"
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, ["51,tea"])
    assert rig.value("SELECT nextval('orders_id_seq')") > 51


def test_a_function_of_the_client_is_not_taken_for_the_clock(rig: Rig) -> None:
    rig.create(
        "CREATE FUNCTION now() RETURNS timestamptz LANGUAGE sql AS 'SELECT clock_timestamp()'",
        "ALTER TABLE orders ALTER made SET DEFAULT public.now()",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", "SET LOCAL search_path = public, pg_catalog", f"{TEA} RETURNING made")
        rig.link.cut()
        assert say(wire, "COMMIT") == REFUSED


@pytest.mark.parametrize("how", [{}, {"prepare": True, "binary": True}], ids=["query", "prepared"])
@pytest.mark.parametrize("position", [1, 480, 900], ids=["far_behind", "behind", "ahead"])
def test_a_role_that_may_only_insert_keeps_its_key(
    rig: Rig, position: int, how: dict[str, Any]
) -> None:
    rig.server.sql(
        "ALTER TABLE orders OWNER TO postgres; GRANT INSERT, SELECT ON orders TO app",
        "SELECT setval('orders_id_seq', 500)",
    )
    with rig.connect() as client:
        client.execute("BEGIN")
        client.execute(f"{TEA} RETURNING id".encode(), **how)
        rig.server.sql(f"SELECT setval('orders_id_seq', {position})")
        rig.link.cut()
        if position == 1:
            with pytest.raises(psycopg.errors.SerializationFailure):
                client.execute("COMMIT")
            assert rig.orders() == 0
        else:
            client.execute("COMMIT")
            assert stored(rig) == ["501,tea"]
            assert rig.value("SELECT nextval('orders_id_seq')") > 501


def test_lastval_is_never_the_number_of_another_column(rig: Rig) -> None:
    rig.create(
        "CREATE TABLE things (n bigint DEFAULT nextval('runs'), id serial PRIMARY KEY, a text)",
        "SELECT setval('runs', 70)",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", "INSERT INTO things (a) VALUES ('x') RETURNING id")
        rig.link.cut()
        assert say(wire, "SELECT lastval()")[-2:] == ["55000", "E"]


def test_a_sequence_of_two_tables_keeps_no_key(rig: Rig) -> None:
    rig.create(
        "CREATE TABLE things (id serial PRIMARY KEY)",
        "CREATE TABLE others (id int PRIMARY KEY DEFAULT nextval('things_id_seq'))",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", "INSERT INTO things DEFAULT VALUES RETURNING id")
        rig.link.cut()
        assert say(wire, "COMMIT") == REFUSED
        assert say(wire, "INSERT INTO others DEFAULT VALUES") == INSERTED
