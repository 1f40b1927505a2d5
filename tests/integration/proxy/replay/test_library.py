"""The library runs on each version of PostgreSQL, with sanitizers, and beside other extensions.

Most tests speak its protocol themselves, as any role can.
"""

import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.harness.postgres_servers import HOST, Server
from chaos.programs import bin_dir
from tests.integration.proxy.frames import Message, Wire, extended, query, startup
from tests.integration.proxy.replay.library_setup import SANITIZERS, programs
from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ORDER, READ_ORDERS, TEA, Rig, primary, rigged, say
from tests.integration.proxy.replay.standby_wait import assert_outlasts_a_cancel, cancel_wait, standby_away

pytestmark = [pytest.mark.integration, pytest.mark.slow]
NEIGHBOURS = """
shared_preload_libraries = 'pg_stat_statements, auto_explain'
auto_explain.log_min_duration = 0
auto_explain.log_analyze = on
"""


class Session(Wire):
    """A connection with the library, which keeps the library's last reports."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection)
        self.reports: dict[str, str] = {}

    def next(self) -> Message:
        tag, body = super().next()
        if tag == "S":
            name, value, _ = body.decode().split("\0")
            self.reports[name] = value
        return tag, body

    @property
    def question(self) -> str:
        """Asks whether this session commits after this moment."""
        return self.reports["flightmode.session"].split()[0] + self.reports["flightmode.wal"]


@contextmanager
def session(server: Server) -> Iterator[Session]:
    with socket.create_connection((HOST, server.port)) as connection:
        wire = Session(connection)
        loads = {"local_preload_libraries": "flightmode_1", "flightmode.receipts": "on"}
        wire.ask(startup(user="app", synchronous_commit="on", **loads))
        yield wire


def verdict(server: Server, question: str) -> str:
    """Return the verdict's first word, or "error"."""
    with session(server) as wire:
        answer = say(wire, f"SET flightmode.question = '{question}'", "SHOW flightmode.outcome")
    return answer[1].split()[0] if answer[-2] == "SHOW" else "error"


@contextmanager
def sanitized(major: str, settings: str = "") -> Iterator[Server]:
    with primary(major, "logical", NEIGHBOURS + settings, bin_dir=programs(major), library_flags=SANITIZERS) as server:
        yield server
        assert re.findall(r".*(?:Sanitizer|runtime error|terminated by signal).*", server.log.read_text()) == []


@pytest.fixture(scope="module", params=["14", "15", "16", "17", "18", "19"])
def major(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def server(major: str) -> Iterator[Server]:
    with sanitized(major) as made:
        yield made


def test_the_loaded_library_has_both_sanitizers(rig: Rig) -> None:
    with session(rig.server) as wire:
        maps = Path(f"/proc/{say(wire, 'SELECT pg_backend_pid()')[1]}/maps").read_text()
    (file,) = set(re.findall(r"/\S+/flightmode_1\.so", maps))
    assert all(name in Path(file).read_bytes() for name in (b"__asan_report", b"__ubsan_handle"))


def test_a_verdict_says_whether_the_session_has_committed_since(rig: Rig) -> None:
    rig.create("CREATE TABLE seats (seat int UNIQUE INITIALLY DEFERRED)")
    expected = {
        ORDER: "committed",
        READ_ORDERS: "absent",
        f"BEGIN; {ORDER}; ROLLBACK": "absent",
        f"BEGIN; SAVEPOINT a; {ORDER}; COMMIT": "committed",
        "INSERT INTO seats VALUES (1), (1)": "absent",
        f"{ORDER} RETURNING repeat('x', 100000)": "committed",
    }
    with session(rig.server) as wire:
        for sql, word in expected.items():
            question = wire.question
            say(wire, sql)
            rig.server.sql(ORDER, "SELECT pg_logical_emit_message(true, '', repeat('x', 30000))")
            assert verdict(rig.server, question) == word, sql


def test_a_commit_and_a_verdict_outlast_a_cancel(rig: Rig) -> None:
    with session(rig.server) as wire:
        assert assert_outlasts_a_cancel(rig, wire, query(ORDER)) == INSERTED
        say(wire, "BEGIN", ORDER, "PREPARE TRANSACTION 'p'")
        assert assert_outlasts_a_cancel(rig, wire, extended("COMMIT PREPARED 'p'"))[-2:] == ["COMMIT PREPARED", "I"]
        say(wire, "SET synchronous_commit = off", f"SET flightmode.question = '{wire.question}'")
        with standby_away(rig):
            wire.send(query("SHOW flightmode.outcome"))
            assert cancel_wait(rig)
        assert wire.ask() == ["T", "absent", "SHOW", "I"]


def test_a_backend_that_drops_its_temporary_tables_leaves_no_receipt(rig: Rig) -> None:
    with session(rig.server) as wire:
        say(wire, "CREATE TEMP TABLE scratch ()", "BEGIN", ORDER)
    rig.until_backends("usename = 'app'", 0)
    assert rig.value("SELECT count(*) FROM pg_class WHERE relname = 'scratch'") == 0
    assert verdict(rig.server, wire.question) == "absent"


def test_a_malformed_question_gets_no_verdict(rig: Rig) -> None:
    with session(rig.server) as wire:
        good = wire.question
        say(wire, ORDER)
    malformed = ["", good[:-1], f"{good}0", f"g{good[1:]}", f"{good[:-1]} ", "é" * 32, "%n" * 32, good * 2000]
    found = {each[:70]: verdict(rig.server, each) for each in (*malformed, good[:-16] + "0" * 16)}
    assert {each: word for each, word in found.items() if word not in ("unknown", "error")} == {}
    assert verdict(rig.server, "0" * 63 + "1") in ("absent", "error"), "it reads all WAL that is left"
    assert verdict(rig.server, good) == "committed"


def test_a_question_in_an_odd_place_harms_no_session(rig: Rig, major: str) -> None:
    asks = "SELECT current_setting('flightmode.outcome')"
    parallel = f"SET {'force_parallel_mode' if major < '16' else 'debug_parallel_query'} = on"
    with session(rig.server) as wire:
        say(wire, f"SET flightmode.question = '{wire.question}'")
        for sql in (
            "SHOW ALL; SELECT count(*) FROM pg_settings",
            "SET flightmode.outcome = 'committed'",
            f"BEGIN READ ONLY; SAVEPOINT a; {asks}; ROLLBACK TO a; {asks}; COMMIT",
            f"{parallel}; {asks}",
            "LOAD '$libdir/plugins/flightmode_1'",
            "DISCARD ALL",
            asks,
        ):
            say(wire, sql)
            assert say(wire, "ROLLBACK", ORDER) == INSERTED, sql
        assert say(wire, parallel, READ_ORDERS)[1] == "7"


def test_a_plain_server_recovers_the_receipts_and_keeps_them(rig: Rig) -> None:
    with session(rig.server) as wire:
        question = wire.question
        say(wire, ORDER)
    for has_library in (False, True):
        rig.server.kill()
        rig.server.library = has_library
        rig.server.start()
        assert rig.orders() == 1
    assert verdict(rig.server, question) == "committed"


def test_a_promoted_standby_searches_across_segments_and_timelines(server: Server, major: str) -> None:
    standby = Server(server.data.parent, "fra", bin_dir=programs(major), library_flags=SANITIZERS)
    with rigged(server, standby) as rig, session(server) as wire:
        questions = [wire.question]
        say(wire, ORDER)
        questions.append(wire.question)
        server.sql("SELECT pg_switch_wal()", ORDER)
        rig.replicate(standby)
        assert verdict(standby, questions[0]) == "unknown"
        rig.promote(standby)
        say(wire, ORDER)
        standby.sql(ORDER, "SELECT pg_switch_wal()", ORDER)
        assert [verdict(standby, each) for each in questions] == ["committed", "absent"]


def test_the_proxy_finds_each_outcome(rig: Rig) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "unsent"))
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, ORDER, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 2)


def test_the_neighbours_see_the_statements_of_the_application_and_no_others(rig: Rig) -> None:
    statements = ("TABLE orders", "INSERT INTO orders DEFAULT VALUES", "BEGIN", "DELETE FROM orders", "COMMIT")
    rig.server.sql("CREATE EXTENSION pg_stat_statements")
    rig.start(pool_size=1)
    with rig.wire(application_name="web") as wire, rig.wire(timezone="Asia/Dili") as other:
        say(wire, *statements)
        rig.until_backends("state <> 'idle'", 0)
        rig.server.sql("SELECT pg_stat_statements_reset()")
        for each, ask in ((wire, query), (other, extended)) * 10:
            for sql in statements:
                each.ask(ask(sql))
        counted = rig.rows("SELECT query, calls FROM pg_stat_statements WHERE userid = 'app'::regrole")
    assert set(counted) == {(sql, 20) for sql in statements}
    assert "Query Text: DELETE FROM orders" in rig.server.log.read_text()


def test_pgvector_builds_an_index_in_parallel_and_its_write_is_found() -> None:
    home = bin_dir("pgvector-0.8.1").parent
    paths = f"dynamic_library_path = '$libdir:{home}/lib'\nextension_control_path = '$system:{home}/share'\n"
    with sanitized("18", paths) as server, rigged(server) as rig, rig.wire() as wire:
        server.sql("CREATE EXTENSION vector")
        say(
            wire,
            "CREATE TABLE points (at vector(2)) WITH (parallel_workers = 2)",
            "INSERT INTO points SELECT ARRAY[n, n] FROM generate_series(1, 300) AS n",
            "CREATE INDEX ON points USING hnsw (at vector_l2_ops)",
            "SET enable_seqscan = off",
        )
        rig.link.lose(Loss(b"[7,8]", "answered", passes=all_but_ready))
        assert say(wire, "INSERT INTO points VALUES ('[7,8]')") == INSERTED
        assert say(wire, "SELECT at FROM points ORDER BY at <-> '[7,8.1]' LIMIT 2")[1:3] == ["[7,8]", "[8,8]"]
