"""Values and secrets in forms that look harmless."""

import json
from collections import Counter

import pytest

from flightmode.parts.history.bundle.known_secrets import extract_secrets
from flightmode.parts.history.bundle.redact import redact_secrets
from flightmode.parts.history.bundle.redact_postgres_log import redact_postgres_log

PREFIX = "2026-12-21 03:00:00.000 UTC [38001] "


@pytest.mark.parametrize(
    "lines",
    [
        ["P0001 ERROR:  recovery code of bob is wrong"],
        ["ERROR:  P0001: recovery code of bob is wrong"],
        ["XX000 ERROR:  could not send mail to bob", "XX000 CONTEXT:  Traceback (most recent"],
        ['22P02 FATAL:  invalid input syntax for type integer: "bob"'],
    ],
)
def test_a_value_in_a_message_that_begins_like_a_known_one_is_removed(lines: list[str]) -> None:
    known = f"{PREFIX}00000 LOG:  recovery stopping before commit\n"
    kept = redact_postgres_log("".join(f"{PREFIX}{each}\n" for each in lines) + known, Counter())
    assert "bob" not in kept
    assert kept.endswith(known)


@pytest.mark.parametrize(
    "line",
    [
        "DRIVER=x;PWD=hunter2222;",
        ">>> requirepass hunter2222",
        "sentinel auth-pass cache hunter2222",
        "Authorization: Token hunter2222",
    ],
)
def test_an_unknown_secret_is_found_by_the_word_before_it(line: str) -> None:
    assert "hunter" not in redact_secrets(line, (), Counter())


@pytest.mark.parametrize(
    "lines",
    [
        ['42703 ERROR:  column "bob" does not exist', '42703 STATEMENT:  SELECT 1 WHERE a = "bob"'],
        ['00000 LOG:  statement: UPDATE t SET a = "x""bob", b = bob, c = U&"bob", d = bob.x@b.de'],
        ['00000 LOG:  statement: SELECT trim(a FROM "bob"), a IS DISTINCT FROM "bob"'],
        ['00000 LOG:  statement: COPY t FROM "bob"'],
        ["42601 ERROR:  syntax error at end", "42601 STATEMENT:  SELECT 'O'Neil from bob's'"],
        ['42P01 ERROR:  relation "bob" does not exist'],
        ['58P01 ERROR:  could not open file "/tmp/bob.csv" for reading: No such file'],
        ['28P01 FATAL:  password authentication failed for user "a" bob "b"'],
        ['28000 FATAL:  no pg_hba.conf entry for host "::1", user "bob", database "bob"'],
        ["22023 FATAL:  unit bob is unknown", "22023 STATEMENT:  SELECT 1"],
        ["01000 WARNING:  parse bob: no"],
        ["P0004 ERROR:  recovery of bob"],
        ["app=bob 00000 LOG:  redo starts"],
        ['{"message": "bob wrote ERROR:  redo"}'],
    ],
)
def test_a_value_that_looks_like_a_name_is_removed(lines: list[str]) -> None:
    assert "bob" not in redact_postgres_log("".join(f"{PREFIX}{each}\n" for each in lines), Counter())


@pytest.mark.parametrize(
    "line",
    [
        '00000 LOG:  statement: SELECT "t"."a", count(*) FROM "t" JOIN s.u ON u.b = $1',
        '23502 ERROR:  null value in column "a" of relation "t" violates not-null constraint',
        '58P01 FATAL:  could not open file "base/5/16384.1": No such file or directory',
        '01000 WARNING:  database "shop" must be vacuumed within 9 transactions',
    ],
)
def test_the_names_that_an_expert_needs_stay(line: str) -> None:
    assert redact_postgres_log(f"{PREFIX}{line}\n", Counter()) == f"{PREFIX}{line}\n"


@pytest.mark.parametrize(
    "said",
    [
        'pg_restore: CONTEXT:  COPY t, line 1: "bob"',
        'it failed: ERROR:  no account "a"\n\tof bob',
        'statements fail: column "bob" does not exist (SQLSTATE 42703)',
        'a setting: invalid value for parameter "x": "bob"',
        'it waits for `UPDATE t SET a = "bob"`',
        "Key (email)=(bob) already exists",
    ],
)
def test_a_value_that_flightmode_s_own_logs_quote_is_removed(said: str) -> None:
    assert redact_secrets(f"{said}\nnext", (), Counter()).endswith("[***]\nnext")
    kept = redact_secrets(json.dumps({"what": said, "term": 7}), (), Counter(), is_json=True)
    assert "bob" not in kept + redact_secrets(said, (), Counter())
    assert json.loads(kept)["term"] == 7


@pytest.mark.parametrize("content", ["KEY=hunter2222\r\n".encode("utf-16"), b'KEY={"id": "a", "k": "hunter2222"}'])
def test_a_secret_is_known_in_each_format_of_its_file(content: bytes) -> None:
    assert "hunter2222" in extract_secrets(".env", content)
