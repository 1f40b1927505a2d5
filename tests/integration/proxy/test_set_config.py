"""A setting has the same value through the proxy as on a direct connection.

Row-level security picks a tenant's rows by a setting, so a wrong value shows another tenant's rows.
The pool has one server. Between a client's statements a neighbour uses that server, so the proxy
must set the client's value again.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

import pytest
from psycopg import connect

from bench.harness.postgres_servers import HOST
from tests.integration.proxy.frames import SYNC, Wire, bind, client, execute, fields, frame, query
from tests.integration.proxy.stage import Console, Stage, staged

pytestmark = pytest.mark.integration

TEXT, BINARY = 0, 1
UNSPECIFIED, BOOL, NAME, INT4, TEXT_TYPE, BPCHAR, VARCHAR = 0, 16, 19, 23, 25, 1042, 1043
LOGIN = {"user": "app", "database": "shop"}
SCHEMA = """
    CREATE TYPE plan AS ENUM ('12594');
    CREATE TYPE pair AS (a int, b int);
    CREATE DOMAIN tenant_id AS int;
    CREATE TABLE orders (tenant text);
    INSERT INTO orders VALUES ('12'), ('12594'), ('7'), ('é'), ('й'), ('neighbour');
    ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON orders USING (tenant = current_setting('app.tenant', true));
    GRANT SELECT ON orders TO app;
"""
LOOK = query(
    "SELECT convert_to(coalesce(current_setting('app.tenant', true), ''), 'UTF8'),"
    " array(SELECT convert_to(tenant, 'UTF8') FROM orders), current_setting('work_mem')"
)
SAMPLES = (
    *("12594", " 007 ", "t", "101", "2024-01-02 03:04:05", "03:04", "(1,2)", "((0,0),(1,1))"),
    *("{12594}", "{}", "{1,2,3}", "<(0,0),1>", "10.0.0.1", "08:00:2b:01:02:03", "[1,3)", "empty"),
    *("A0EEBC999C0B4EF8BB6D6BB9BD380A11", "0/1", "1:2:", "=r/postgres", "YES", "{YES}"),
)
"""Each type is tested with the first two of these that it accepts."""
TYPES = """
    SELECT t.oid, t.oid::regtype::text, t.typsend <> 0 AND coalesce(e.typsend <> 0, true)
    FROM pg_type t LEFT JOIN pg_type e ON e.oid = t.typelem
    WHERE coalesce(e.typtype, t.typtype) IN ('b', 'd', 'e', 'm', 'r') OR t.typname = 'pair'
"""
WITHOUT_INPUT = (
    "pg_node_tree",
    "pg_ndistinct",
    "pg_dependencies",
    "pg_mcv_list",
    "pg_brin_",
    "gts",
)
"""Internal types, of which a client can't send a value."""


@dataclass(frozen=True)
class Value:
    data: bytes | None
    oid: int = UNSPECIFIED
    format: int = TEXT


def prepared(sql: str, *values: Value, result: int = TEXT) -> bytes:
    """Parse and Bind, with the type and format of each value."""
    count = len(values)
    types = struct.pack(f"!H{count}I", count, *(value.oid for value in values))
    bound = struct.pack(f"!H{count}HH", count, *(value.format for value in values), count)
    for value in values:
        bound += struct.pack("!i", -1 if value.data is None else len(value.data))
        bound += value.data or b""
    parse = frame(b"P", b"\0" + sql.encode() + b"\0" + types)
    return parse + bind(values=bound + struct.pack("!HH", 1, result))


def run(sql: str, *values: Value, result: int = TEXT) -> bytes:
    return prepared(sql, *values, result=result) + execute() + SYNC


def latin1(sql: str) -> bytes:
    return frame(b"Q", sql.encode("latin1") + b"\0")


def answer(wire: Wire, request: bytes) -> list[bytes | str]:
    """Send the request. Return its rows as bytes, and its error codes as text."""
    wire.send(request)
    replies = wire.until_ready()
    return [body if tag == "D" else fields(body)["C"] for tag, body in replies if tag in "DE"]


@dataclass
class Shop:
    stage: Stage
    console: Console
    neighbour: Wire

    def is_pinned(self) -> bool:
        return bool(self.console.one("SHOW POOLS", database="shop")["sv_active"])

    def interrupt(self) -> None:
        """Takes the only server. Fails if another client is pinned to it."""
        sets = query("SET app.tenant = 'neighbour'; SET work_mem = '9MB'")
        assert self.neighbour.ask(sets) == ["SET", "SET", "I"]

    def compare(self, *requests: bytes, pooled: bool, **startup: str) -> None:
        """Sends the requests directly and through the proxy, then compares what both see."""
        with (
            client(self.stage.server.port, **LOGIN, **startup) as direct,
            client(self.stage.proxy.port, **LOGIN, **startup) as proxied,
        ):
            for request in requests:
                assert answer(proxied, request) == answer(direct, request)
            if pooled or not self.is_pinned():
                self.interrupt()
            assert answer(proxied, LOOK) == answer(direct, LOOK)


@pytest.fixture(scope="module")
def shop() -> Iterator[Shop]:
    with staged(databases={"*": {"pool_size": 1}}) as stage:
        database = "CREATE DATABASE shop TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
        stage.server.sql("CREATE ROLE app LOGIN", database)
        with connect(host=HOST, port=stage.server.port, user="postgres", dbname="shop") as owner:
            owner.execute(SCHEMA)
        with stage.console() as console, client(stage.proxy.port, **LOGIN) as neighbour:
            yield Shop(stage, console, neighbour)


def samples_of(direct: Wire, oid: int, form: int) -> Iterator[Value]:
    """Values of this type. The server itself writes their binary form."""
    for sample in SAMPLES:
        text = Value(sample.encode(), oid)
        (row,) = answer(direct, run("SELECT $1", text, result=form))
        if isinstance(row, bytes):
            yield Value(row[6:], oid, BINARY) if form == BINARY else text


def every_type(direct: Wire, form: int) -> Iterator[tuple[str, Value]]:
    rows = direct.ask(query(TYPES))[1:-2]
    assert len(rows) > 140
    for oid, name, has_binary in (row.split(",") for row in rows):
        if name.startswith(WITHOUT_INPUT) or (form == BINARY and has_binary == "f"):
            continue
        values = list(islice(samples_of(direct, int(oid), form), 2))
        assert values, f"SAMPLES has no value of the type {name}"
        yield from ((name, value) for value in values)


@pytest.mark.slow
@pytest.mark.parametrize("form", [TEXT, BINARY], ids=["text", "binary"])
def test_a_value_of_every_type_is_set_as_on_a_direct_connection(shop: Shop, form: int) -> None:
    with (
        client(shop.stage.server.port, **LOGIN) as direct,
        client(shop.stage.proxy.port, **LOGIN) as proxied,
    ):
        for name, value in every_type(direct, form):
            for cast in ("", "::text"):
                sets = run(f"SELECT set_config('app.tenant', $1{cast}, false)", value, result=form)
                assert answer(proxied, sets) == answer(direct, sets), (name, cast, value)
                shop.interrupt()
                assert answer(proxied, LOOK) == answer(direct, LOOK), (name, cast, value)


@pytest.mark.parametrize(("tenant", "rows"), [(12594, ["12594"]), (7, ["7"]), ("12", ["12"])])
def test_a_tenant_of_psycopg_sees_only_its_own_rows(shop: Shop, tenant: int | str, rows: list[str]) -> None:
    with shop.stage.connect(user="app", dbname="shop") as connection:
        connection.execute("SELECT set_config('app.tenant', %s::text, false)", [tenant])
        shop.interrupt()
        assert [found for (found,) in connection.execute("SELECT tenant FROM orders")] == rows


def tenant(value: str, *values: Value) -> bytes:
    return run(f"SELECT set_config('app.tenant', {value}, false)", *values)


def with_flag(flag: Value, cast: str = "") -> bytes:
    return run(f"SELECT set_config('app.tenant', '12', $1{cast})", flag)


def with_name(name: Value, cast: str = "") -> bytes:
    return run(f"SELECT set_config($1{cast}, '12', false)", name)


POOLED = {
    "a string": [tenant("$1", Value(b"it's a \\ 12"))],
    "a string that is not ASCII": [tenant("$1", Value("é".encode(), TEXT_TYPE, BINARY))],
    "NULL": [tenant("$1", Value(None))],
    "NULL with a type": [tenant("$1::text", Value(None, INT4, BINARY))],
    "a cast to varchar": [tenant("$1::varchar", Value(b"\0\0" + b"12", INT4, BINARY))],
    "a boolean literal": [tenant("TRUE::text")],
    "a type that another column decides": [
        run("SELECT $1::int, set_config('app.tenant', $1::text, false)", Value(b" 007"))
    ],
    "a value with a unit": [run("SELECT set_config('work_mem', $1, false)", Value(b"2048"))],
    "a bound name": [with_name(Value(b"App.Tenant", VARCHAR, BINARY))],
    "a flag in text": [with_flag(Value(b"off"))],
    "a false flag in binary": [with_flag(Value(b"\0", BOOL, BINARY))],
    "a true flag in binary": [with_flag(Value(b"\1", BOOL, BINARY))],
    "a portal that is suspended": [
        prepared("SELECT set_config('app.tenant', $1, false)", Value(b"12")) + execute(1) + SYNC
    ],
    "a portal that is run again": [
        query("BEGIN"),
        frame(b"P", b"s\0SELECT set_config('app.tenant', '12', false)\0\0\0") + SYNC,
        bind("s", "p") + execute(portal="p") + SYNC,
        query("SET app.tenant = '12594'"),
        execute(portal="p") + SYNC,
        query("COMMIT"),
    ],
    "a call among other statements": [query("SELECT 1; SELECT 2, set_config('app.tenant', '12', false); SELECT 3")],
    "a rollback": [query("BEGIN"), tenant("$1", Value(b"12")), query("ROLLBACK")],
    "minus zero": [query("SET app.tenant = -0")],
    "the same encoding again": [query("SET app.tenant = 'é'"), query("SET NAMES 'unicode'")],
}
MAY_PIN = {
    "two casts": [tenant("$1::int::text", Value(b"012"))],
    "a cast that truncates": [tenant("$1::varchar(2)", Value(b"12594"))],
    "a cast that pads": [tenant("$1::char(9)", Value(b"12  "))],
    "a literal with two casts": [tenant("'012'::int::text")],
    "a bit string": [tenant("X'12'::text")],
    "a national string": [tenant("N'12  '")],
    "a value longer than a buffer": [tenant("$1", Value(b"12" * 100_000))],
    "a name that is padded": [with_name(Value(b"app.tenant ", BPCHAR))],
    "a name that is truncated": [with_name(Value(b"app." + b"x" * 70, NAME))],
    "a name whose type another column decides": [
        run("SELECT $1::bpchar, set_config($1, '12', false)", Value(b"app.tenant "))
    ],
    "a flag whose byte is the letter f": [with_flag(Value(b"f", BOOL, BINARY))],
    "a flag that is an integer": [with_flag(Value(bytes(4), INT4, BINARY), "::bool")],
    "a flag that is NULL": [with_flag(Value(None))],
    "a SELECT without rows": [query("SELECT set_config('app.tenant', '12', false), generate_series(1, 0)")],
    "an identifier that is truncated": [query("SET app.tenant = " + "x" * 70)],
    "another encoding afterwards": [query("SET app.tenant = 'é'"), query("SET NAMES 'LATIN1'")],
    "another encoding for a transaction": [
        query("BEGIN; SET LOCAL client_encoding = 'LATIN1'"),
        latin1("SET app.tenant = 'é'; COMMIT"),
    ],
    "another encoding in the same query": [query("SET NAMES 'LATIN1'; SET app.tenant = 'é'")],
}


@pytest.mark.parametrize("case", [*POOLED, *MAY_PIN])
def test_a_setting_is_exact_or_pins_its_client(shop: Shop, case: str) -> None:
    requests = (POOLED | MAY_PIN)[case]
    shop.compare(query("SET app.tenant = '7'"), *requests, pooled=case in POOLED)


def test_null_restores_the_value_of_the_startup_packet(shop: Shop) -> None:
    with client(shop.stage.proxy.port, **LOGIN, options="-c app.tenant=7") as proxied:
        proxied.ask(tenant("$1", Value(b"12")))
        proxied.ask(tenant("$1", Value(None)))
        shop.interrupt()
        assert proxied.ask(query("SELECT tenant FROM orders")) == ["T", "7", "SELECT 1", "I"]


def test_a_character_that_ends_in_a_backslash_is_kept(shop: Shop) -> None:
    shop.compare(tenant("$1", Value("ソ".encode("sjis"))), pooled=False, client_encoding="SJIS")


def test_the_same_bytes_in_two_encodings_are_two_tenants(shop: Shop) -> None:
    port, sets = shop.stage.proxy.port, tenant("$1", Value(b"\xe9"))
    with (
        client(port, **LOGIN, client_encoding="LATIN1") as french,
        client(port, **LOGIN, client_encoding="WIN1251") as russian,
    ):
        assert answer(french, sets) == answer(russian, sets)
        rows = query("SELECT ascii(tenant) FROM orders")
        assert french.ask(rows)[1] == str(ord("é"))
        assert russian.ask(rows)[1] == str(ord("й"))
