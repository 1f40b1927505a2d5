"""What the drivers' errors mean."""

import ast
import asyncio
import socket
import sys
from pathlib import Path

import asyncpg
import psycopg
import pytest
from django.db import utils as django_errors
from sqlalchemy import exc as sqlalchemy_errors

import flightmode_client
from flightmode_client import Trouble, trouble_of
from tests.unit.client.failures import away, lost, told, unknown

CHECK = "HINT:  Retry if it only reads; else first check whether the change was applied."


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def during(error: Exception, earlier: Exception) -> Exception:
    error.__context__ = earlier
    return error


@pytest.mark.parametrize(
    ("sqlstate", "text", "expected"),
    [
        ("40001", "could not serialize access", Trouble.CONFLICT),
        ("40P01", "deadlock detected", Trouble.CONFLICT),
        ("40001", "rolled back by a failover", Trouble.FAILOVER),
        ("57P03", "no primary has accepted writes for 30 s", Trouble.AWAY),
        ("53300", "too many clients are waiting for a server", Trouble.AWAY),
        ("57P03", CHECK, Trouble.LOST),
        *[(each, "words", Trouble.LOST) for each in ("08003", "08006", "57P01", "57P02")],
        ("08007", "words", Trouble.UNKNOWN),
        *[(each, "Connection refused", None) for each in ("23505", "28P01", "57014", "08P01")],
        *[(each, "the connection is lost", None) for each in ("42P01", "55P03", "53100")],
    ],
)
def test_a_sqlstate_means_the_same_in_each_driver_and_wrapper(sqlstate, text, expected):
    of_asyncpg = asyncpg.PostgresError.new({"C": sqlstate, "M": text})
    for error in (told(sqlstate, text), of_asyncpg):
        assert trouble_of(error) is expected
        assert trouble_of(caused(django_errors.OperationalError(text), error)) is expected
        assert trouble_of(sqlalchemy_errors.OperationalError("SELECT", {}, error)) is expected


LOGIN = 'connection failed: connection to server at "127.0.0.1", port 6432 failed: '


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{LOGIN}Connection refused", Trouble.AWAY),
        (f"{LOGIN}server closed the connection unexpectedly", Trouble.AWAY),
        (f"{LOGIN}FATAL:  no server for this login: no primary accepts writes", Trouble.AWAY),
        (f"{LOGIN}FATAL:  the database system is starting up", Trouble.AWAY),
        ("connection timeout expired", Trouble.AWAY),
        ('connection is bad: on socket "/run/x" failed: No such file or directory', Trouble.AWAY),
        (f'{LOGIN}FATAL:  password authentication failed for user "app"', None),
        (f'{LOGIN}Connection refused\n{LOGIN}FATAL:  database "typo" does not exist', None),
        (f"{LOGIN}Connection refused\n{LOGIN}fe_sendauth: no password supplied", None),
        (f"{LOGIN}SSL error: certificate verify failed", None),
        ("the connection is lost", Trouble.LOST),
        ("the connection is closed", None),
    ],
)
def test_without_a_sqlstate_the_words_of_libpq_decide(text, expected):
    assert trouble_of(psycopg.OperationalError(text)) is expected
    assert trouble_of(psycopg.ProgrammingError(text)) is None
    assert trouble_of(RuntimeError(text)) is None


async def test_a_refused_connection_counts_only_if_a_driver_made_it(tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        host, port = closed.getsockname()
        for call, expected in (
            (psycopg.AsyncConnection.connect(host=host, port=port), Trouble.AWAY),
            (asyncpg.connect(host=host, port=port, ssl=False), Trouble.AWAY),
            (asyncpg.connect(host=str(tmp_path)), Trouble.AWAY),
            (
                asyncpg.connect(f"postgres://{host}:{port}?sslmode=verify-ca&sslrootcert={tmp_path}/a"),
                None,
            ),
            (asyncio.open_connection(host, port), None),
        ):
            with pytest.raises((OSError, psycopg.Error)) as raised:
                await call
            assert trouble_of(raised.value) is expected


def test_a_bug_in_a_handler_is_a_bug_but_a_failed_rollback_is_not():
    assert trouble_of(during(KeyError(), away())) is None
    assert trouble_of(during(told("23505"), unknown())) is None
    closed = asyncpg.InterfaceError("the underlying connection is closed")
    assert trouble_of(during(closed, lost())) is Trouble.LOST


def test_a_commit_stays_in_doubt_if_its_handler_finds_the_database_away():
    assert trouble_of(during(away(), unknown())) is Trouble.UNKNOWN
    assert trouble_of(during(away(), lost())) is Trouble.LOST


def test_a_connection_that_is_closed_after_a_refusal_leaves_no_doubt():
    closed = asyncpg.ConnectionDoesNotExistError("connection was closed in the middle of operation")
    assert trouble_of(caused(closed, asyncpg.CannotConnectNowError("no primary"))) is Trouble.AWAY
    assert trouble_of(caused(closed, asyncpg.CannotConnectNowError(CHECK))) is Trouble.LOST


def test_a_group_counts_only_if_all_of_its_errors_do():
    assert trouble_of(ExceptionGroup("", [away(), unknown()])) is Trouble.UNKNOWN
    assert trouble_of(ExceptionGroup("", [away(), KeyError()])) is None


def test_a_circle_of_causes_ends():
    first = KeyError()
    assert trouble_of(caused(first, caused(ValueError(), first))) is None


def test_the_proxy_still_says_the_words_that_the_client_looks_for():
    sources = (Path(__file__).parents[3] / "rust").glob("p*/src/**/*.rs")
    said = "".join(path.read_text() for path in sources)
    for words in (
        "rolled back by a failover",
        "first check whether the change was applied",
        "no server for this login",
        "could not look up this user's secret",
        "too many clients",
        "the proxy is shutting down",
        "is paused: ",
    ):
        assert words in said


def test_the_package_imports_only_the_standard_library():
    of_middleware = {"django.py": {"django", "asgiref"}, "commits.py": {"django", "psycopg"}}
    for path in Path(flightmode_client.__file__).parent.glob("*.py"):
        names = set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                names |= {each.name for each in node.names}
            elif isinstance(node, ast.ImportFrom):
                names.add(node.module)
        foreign = {name.partition(".")[0] for name in names} - sys.stdlib_module_names
        allowed = of_middleware.get(path.name, set())
        assert foreign - {"flightmode_client"} == allowed, path
