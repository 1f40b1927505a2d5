"""Servers, links and a proxy for the tests of replay, and what a test needs to judge an outcome.

A sequence ignores rollbacks. So `ORDER` counts how often it has run, whatever became of it.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bench.harness.postgres_servers import HOST, Server
from bench.pooling.proxy_peers import Flightmode, Front
from tests.integration.postgres_server import FLAVOURS, need
from tests.integration.proxy.frames import Wire, client, query
from tests.integration.proxy.replay.link import Link
from tests.integration.proxy.stage import PATIENT_LOGINS
from tests.integration.server_dirs import room
from tests.wait import WAIT_S, until_blocking

_MAJORS = ["15", pytest.param("18", marks=pytest.mark.slow), pytest.param("19", marks=pytest.mark.slow)]
ON_SEVERAL_MAJORS = pytest.mark.parametrize("major", _MAJORS, scope="module")

ORDER = "INSERT INTO orders (item, run) VALUES ('tea', nextval('runs'))"
TEA = b"'tea'"
"""Marks the request with `ORDER`. The proxy's own queries don't contain it."""
READ_ORDERS = "SELECT count(*) FROM orders"
COMMITTED = ["COMMIT", "I"]
INSERTED = ["INSERT 0 1", "I"]
UNKNOWN = ["08007", "I"]
REFUSED = ["40001", "I"]
RETRY = ["40001", "E"]

_ROLES = "CREATE ROLE app LOGIN; CREATE ROLE other LOGIN IN ROLE app"
_SCHEMA = """
DROP SCHEMA public CASCADE;
CREATE SCHEMA public AUTHORIZATION app;
GRANT USAGE ON SCHEMA public TO PUBLIC;
ALTER ROLE app RESET ALL;
SET ROLE app;
CREATE SEQUENCE runs;
CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text, run bigint,
  made timestamptz DEFAULT now(), key uuid DEFAULT gen_random_uuid());
CREATE TABLE closed ();
CREATE FUNCTION gate() RETURNS int LANGUAGE plpgsql AS
  $$BEGIN WHILE pg_relation_size('closed') > 0 LOOP PERFORM pg_sleep(0.02); END LOOP;
  RETURN 1; END$$;
"""
"""`gate()` returns only while `closed` is empty."""
_CLIENTS = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"


@contextmanager
def primary(major: str, wal_level: str = "replica", more_settings: str = "", **options: Any) -> Iterator[Server]:
    """Start a server with the library and the plain roles `app` and `other`. `Server` gets `options`."""
    if "bin_dir" not in options:
        need(major)
        options["bin_dir"] = FLAVOURS[major].bin_dir
    settings = f"wal_level = {wal_level}\nmax_prepared_transactions = 2\nshared_buffers = '16MB'\n"
    with room("fm-replay-") as base, ExitStack() as stack:
        server = Server(base, "ams", settings=settings + more_settings, **options)
        stack.callback(server.kill)
        server.create()
        # Only a login with a password may use dblink.
        rules = server.data / "pg_hba.conf"
        rules.write_text(f"host all remote {HOST}/32 password\n{rules.read_text()}")
        server.start()
        server.sql(_ROLES, "CREATE ROLE remote LOGIN PASSWORD 'remote' IN ROLE app")
        yield server


def first(server: Server, sql: str) -> Any:
    with server.connect() as direct:
        return direct.execute(sql.encode()).fetchall()[0][0]


def say(wire: Wire, *statements: str) -> list[str]:
    """Send one query after the other, and return the last answer. The others must succeed."""
    for statement in statements[:-1]:
        wire.send(query(statement))
        told = wire.until_ready()
        assert "E" not in dict(told), (statement, told)
    return wire.ask(query(statements[-1]))


class Rig:
    """A proxy that reaches each server through a link. The first server is the primary."""

    def __init__(self, stack: ExitStack, *servers: Server) -> None:
        self.servers, self.server = servers, servers[0]
        self.base: Path = self.server.data.parent
        self.links = {server.name: Link(server.port) for server in servers}
        for link in self.links.values():
            stack.callback(link.close)
        self._stack = stack
        self._proxy: Flightmode | None = None

    @property
    def link(self) -> Link:
        return self.links[self.server.name]

    @property
    def proxy(self) -> Flightmode:
        return self._proxy or self.start()

    def start(self, *, pool_size: int = 20, **changed: object) -> Flightmode:
        """Start a proxy with these sections of settings. The first client starts a plain one."""
        nodes = {name: link.port for name, link in self.links.items()}
        secrets = dict.fromkeys(("postgres", "app", "other"), "any")
        front = Front(self.base, nodes, self.server.name, pool_size, secrets=secrets)
        self._proxy = Flightmode(front)
        self._proxy.changed = {"times": PATIENT_LOGINS} | changed
        self._stack.callback(self._proxy.stop)
        self._proxy.start()
        return self._proxy

    def address(self) -> dict[str, Any]:
        return {"host": HOST, "port": self.proxy.port, "user": "app"}

    def connect(self, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
        usual = {"dbname": "postgres", "autocommit": True, "connect_timeout": WAIT_S}
        return psycopg.connect(**(self.address() | usual | options))

    def wire(self, **parameters: str) -> AbstractContextManager[Wire]:
        return client(self.proxy.port, **({"user": "app"} | parameters))

    def create(self, *statements: str) -> None:
        """Run statements as `app`, directly on the primary."""
        self.server.sql("SET ROLE app", *statements)

    def value(self, sql: str) -> Any:
        return first(self.server, sql)

    def rows(self, sql: str) -> list[tuple[object, ...]]:
        with self.server.connect() as direct:
            return direct.execute(sql.encode()).fetchall()

    def orders(self) -> int:
        return int(self.value("SELECT count(*) FROM orders"))

    def runs(self) -> int:
        return int(self.value("SELECT coalesce(pg_sequence_last_value('runs'), 0)"))

    def losses(self) -> dict[tuple[str, str], int]:
        """Count the results and reasons of `SHOW REPLAY` for lost servers. `postgres` must be an admin."""
        with self.connect(user="postgres", dbname="flightmode", prepare_threshold=None) as console:
            rows = console.execute("SHOW REPLAY").fetchall()
        return {(result, reason or ""): count for _, _, result, reason, count, *_ in rows if "covered" not in result}

    def backends(self, condition: str) -> int:
        return int(self.value(f"SELECT count(*) {_CLIENTS} AND {condition}"))

    def until_backends(self, condition: str, count: int = 1) -> None:
        until_blocking(lambda: self.backends(condition), condition, equals=count)

    def terminate(self, condition: str) -> None:
        self.server.sql(f"SELECT pg_terminate_backend(pid) {_CLIENTS} AND {condition}")

    def lose_backends(self, *statements: str) -> None:
        """End the backends of `app`, and run statements before the proxy can replay anything."""
        self.terminate("usename = 'app'")
        self.until_backends("usename = 'app'", 0)
        self.create(*statements)

    def close_gate(self) -> None:
        self.server.sql("INSERT INTO closed DEFAULT VALUES")

    def open_gate(self) -> None:
        self.server.sql("TRUNCATE closed")

    def until_at_gate(self, count: int = 1) -> None:
        self.until_backends("wait_event = 'PgSleep'", count)

    def assert_true(self, answer: list[str]) -> None:
        """Check the answer to the commit of one order against the database."""
        if answer in (COMMITTED, INSERTED):
            assert self.orders() == 1, "a lost write is acknowledged, or it has happened twice"
        elif answer == UNKNOWN:
            assert self.orders() <= 1, "a write has happened twice"
        else:
            assert self.orders() == 0, f"a write has happened, and the client was told {answer}"

    def replicate(self, standby: Server) -> None:
        position = self.value("SELECT pg_current_wal_flush_lsn()")
        has_it = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
        until_blocking(lambda: first(standby, has_it), "the standby has the WAL")

    def promote(self, standby: Server) -> None:
        """Make a standby the primary. The proxy is not told yet."""
        # A client on another thread may get its answer before this call returns.
        self.server = standby
        standby.promote()
        until_blocking(lambda: not standby.in_recovery, "the standby is promoted")

    def fail_over(self, standby: Server) -> None:
        """Kill the primary once the standby has all of its WAL, and promote that."""
        self.replicate(standby)
        self.proxy.no_primary()
        self.server.kill()
        self.promote(standby)
        self.proxy.primary(standby.name)


@contextmanager
def rigged(server: Server, *standbys: Server) -> Iterator[Rig]:
    """Give a server a fresh schema, and copy it to the standbys. Every planned loss must happen."""
    server.sql(f"SELECT pg_terminate_backend(pid) {_CLIENTS}", _SCHEMA)
    with ExitStack() as stack:
        for standby in standbys:
            stack.callback(standby.kill)
            standby.copy(server)
            standby.start()
        rig = Rig(stack, server, *standbys)
        yield rig
        assert all(loss.times for link in rig.links.values() for loss in link.losses)


@contextmanager
def cluster(major: str, *standbys: str) -> Iterator[Rig]:
    """Start servers for one test, which may kill and promote them."""
    with primary(major) as server:
        base, programs = server.data.parent, FLAVOURS[major].bin_dir
        with rigged(server, *(Server(base, name, bin_dir=programs) for name in standbys)) as rig:
            yield rig
