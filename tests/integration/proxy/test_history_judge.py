"""The judge of `bench/replays/replay_histories.py` accepts what one server can do, and nothing else.

A history is written as lines of `label statement -> answer`. A statement that ends in `...` gets
its answer in a later line `label -> answer`.
"""

import math
import re
from collections.abc import Iterator

import pytest

from bench.harness.postgres_servers import BIN
from bench.replays import replay_histories
from bench.replays.history_grammar import Role, Step
from bench.replays.history_judge import Judge, start_judge
from bench.replays.history_rules import CLOCK, KEY, Answer, Event, History, Result, find_replayed_write

pytestmark = pytest.mark.integration

TYPES = {"item": 23, "amount": 23, "balance": 23, "event": KEY, "id": KEY}
TYPES |= {"seen": CLOCK, "touched": CLOCK, "now": CLOCK, "pg_advisory_xact_lock": 2278}
TABLES = {
    "items": ("item amount", "1,0 2,0"),
    "outside": ("balance", "100"),
    "log": ("who id seen note", ""),
    "events": ("who event note", ""),
    "stock": ("who touched", "null,null"),
    "ruled": ("who", ""),
    "names": ("who name", ""),
    "mutexes": ("name", "parent"),
    "children": ("name", ""),
    "default": ("default", "0"),
}
ROLES = {"BEGIN": Role.BEGIN, "COMMIT": Role.COMMIT, "ROLLBACK": Role.ROLLBACK}
EARLY, LATE = "2030-01-01T00:00:01+00", "2030-01-01T00:00:02+00"


@pytest.fixture(scope="module")
def judge() -> Iterator[Judge]:
    with start_judge(BIN) as started:
        yield started


def parse_result(tag: str, columns: str, rows: str) -> Result:
    cells = [[None if x == "null" else x.strip("_") for x in row.split(",")] for row in rows.split()]
    named = tuple((name, TYPES.get(name, 25)) for name in columns.split())
    return Result(tag, named, tuple(map(tuple, cells)))


def parse_answer(text: str, *, is_idle: bool) -> Answer:
    if text[0].isdigit():
        return Answer(sqlstate=text[:5], message=text[6:], is_idle=is_idle)
    tag, columns, rows = [*re.split(r" \(|\) ", text), "", ""][:3]
    return Answer((parse_result(tag, columns, rows),), is_idle=is_idle)


def parse_history(text: str, **stored: str) -> History:
    events, crash, units, waiting = [], math.inf, {}, {}
    for moment, line in enumerate(text.strip().splitlines()):
        request, _, answer = line.strip().partition(" -> ")
        label, _, sql = request.removesuffix(" ...").partition(" ")
        if label == "crash":
            crash = moment
            continue
        if sql:
            if sql.startswith("BEGIN"):
                units[label[0]] = label
            is_aside = label.endswith("'")
            unit = None if is_aside else units.get(label[0])
            role = ROLES.get(sql.split()[0], Role.WORK if unit else Role.LONE)
            if role in (Role.COMMIT, Role.ROLLBACK):
                del units[label[0]]
            waiting[label] = Step(label, unit or label, sql, role, is_aside), moment
        if answer:
            step, sent = waiting.pop(label)
            told = parse_answer(answer, is_idle=step.role not in (Role.BEGIN, Role.WORK))
            events.append(Event(step, sent, moment + 0.5, told))
    tables = {name: (columns, stored.get(name, rows)) for name, (columns, rows) in TABLES.items()}
    results = (parse_result(f"SELECT {len(x[1].split())}", *x) for x in tables.values())
    return History(sorted(events, key=lambda each: each.sent), Answer(tuple(results)), crash)


def find_kind(judge: Judge, text: str, **stored: str) -> str | None:
    fault = judge.find_fault(parse_history(text, **stored))
    return fault.kind if fault else None


@pytest.mark.parametrize(
    ("told", "possible"),
    [
        ("COMMIT", {"101"}),
        ("40001", {"100"}),
        ("08007 unknown", {"100", "101"}),
        ("08007 it has committed", {"101"}),
    ],
)
def test_the_stored_rows_must_fit_the_answer_to_a_commit(judge: Judge, told: str, possible: set[str]) -> None:
    history = f"""
        a1 BEGIN -> BEGIN
        a2 UPDATE outside# SET balance = balance + 1 -> UPDATE 1
        a3 COMMIT ...
        crash
        a3 -> {told}"""
    balances = ("100", "101", "102")
    assert {x for x in balances if not find_kind(judge, history, outside=x)} == possible


def test_40001_needs_a_crash_or_a_real_conflict(judge: Judge) -> None:
    history = """
        a1 BEGIN -> BEGIN
        a2 COMMIT -> 40001 rolled back by a failover"""
    assert find_kind(judge, history) == "a false error 40001"


@pytest.mark.parametrize(("told", "kind"), [("40001", None), ("COMMIT", "a lock with two holders")])
def test_a_lock_has_one_holder(judge: Judge, told: str, kind: str | None) -> None:
    history = f"""
        a1 BEGIN -> BEGIN
        a2 SELECT pg_advisory_xact_lock(#) -> SELECT 1 (pg_advisory_xact_lock) _
        a3' SELECT balance FROM outside# -> SELECT 1 (balance) 100
        crash
        b1 BEGIN -> BEGIN
        b2 SELECT pg_advisory_xact_lock(#) -> SELECT 1 (pg_advisory_xact_lock) _
        b3 UPDATE outside# SET balance = balance + 10 -> UPDATE 1
        b4 COMMIT -> COMMIT
        a4' UPDATE outside# SET balance = {{balance}} + 5 -> UPDATE 1
        a5 COMMIT -> {told}"""
    assert find_kind(judge, history, outside="105") == kind


@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT"])
def test_a_second_holder_counts_however_it_ends(judge: Judge, end: str) -> None:
    history = f"""
        a1 BEGIN -> BEGIN
        a2 UPDATE items# SET amount = 1 WHERE item = 1 -> UPDATE 1
        crash
        b1 BEGIN -> BEGIN
        b2 UPDATE items# SET amount = 2 WHERE item = 1 -> UPDATE 1
        b3 {end} -> {end}
        a3 COMMIT -> COMMIT"""
    assert find_kind(judge, history, items="1,1 2,0") == "a lock with two holders"


@pytest.mark.parametrize(("balance", "kind"), [(100, None), (110, "another answer")])
def test_a_snapshot_hides_later_commits(judge: Judge, balance: int, kind: str | None) -> None:
    history = f"""
        a1 BEGIN ISOLATION LEVEL REPEATABLE READ -> BEGIN
        a2 SELECT amount FROM items# WHERE item = 1 -> SELECT 1 (amount) 0
        b1 UPDATE outside# SET balance = 110 -> UPDATE 1
        crash
        a3 SELECT balance FROM outside# -> SELECT 1 (balance) {balance}
        a4 COMMIT -> COMMIT"""
    assert find_kind(judge, history, outside="110") == kind


@pytest.mark.parametrize(("balance", "kind"), [(201, None), (202, None), (200, "other rows")])
def test_requests_that_overlap_run_in_any_order(judge: Judge, balance: int, kind: str | None) -> None:
    history = """
        a1 UPDATE outside# SET balance = balance + 1 ...
        b1 UPDATE outside# SET balance = balance * 2 -> UPDATE 1
        a1 -> UPDATE 1"""
    assert find_kind(judge, history, outside=str(balance)) == kind


@pytest.mark.parametrize(("now", "kind"), [(EARLY, None), (LATE, "different times that must be equal")])
def test_a_transaction_has_one_time(judge: Judge, now: str, kind: str | None) -> None:
    history = f"""
        a1 BEGIN -> BEGIN
        a2 SELECT 'a2' AS who, now() -> SELECT 1 (who now) a2,{EARLY}
        crash
        a3 INSERT INTO log# (who) VALUES ('a3') -> INSERT 0 1
        a4 COMMIT -> COMMIT"""
    assert find_kind(judge, history, log=f"a3,7,{now},null") == kind


@pytest.mark.parametrize(
    ("is_seen", "key", "kind"),
    [
        (True, 1, None),
        (True, 9, "keys in the wrong order"),
        (False, 9, "keys in the wrong order"),
        (False, 5, "equal keys that must differ"),
    ],
)
def test_a_key_is_drawn_before_its_answer(judge: Judge, is_seen: bool, key: int, kind: str | None) -> None:
    end = f"RETURNING who, event -> INSERT 0 1 (who event) a2,{key}" if is_seen else "-> INSERT 0 1"
    history = f"""
        a1 BEGIN -> BEGIN
        a2 INSERT INTO events# (who) VALUES ('a2') {end}
        crash
        b1 INSERT INTO events# (who) VALUES ('b1') -> INSERT 0 1
        a3 COMMIT -> COMMIT"""
    assert find_kind(judge, history, events=f"a2,{key},null b1,5,null") == kind


@pytest.mark.parametrize(
    ("level", "lock", "changed", "is_possible"),
    [
        ("", "", 2, True),
        ("", "", 1, False),
        ("", " FOR SHARE", 2, False),
        (" ISOLATION LEVEL REPEATABLE READ", "", 2, False),
    ],
    ids=["equal_answer", "another_answer", "lock", "snapshot"],
)
def test_only_a_plain_reader_with_equal_answers_may_begin_later(
    judge: Judge, level: str, lock: str, changed: int, is_possible: bool
) -> None:
    history = f"""
        a1 BEGIN{level} -> BEGIN
        a2 SELECT amount FROM items# WHERE item = 1{lock} -> SELECT 1 (amount) 0
        crash
        b1 BEGIN -> BEGIN
        b2 LOCK items# -> LOCK TABLE
        b3 UPDATE items# SET amount = 7 WHERE item = {changed} -> UPDATE 1
        b4 COMMIT -> COMMIT
        a3 COMMIT -> COMMIT"""
    items = "1,7 2,0" if changed == 1 else "1,0 2,7"
    assert (find_kind(judge, history, items=items) is None) == is_possible
    assert find_kind(judge, history.replace("crash\n", ""), items=items) == "a lock with two holders"


@pytest.mark.parametrize(("told", "is_fault"), [("COMMIT", True), ("40001", False)])
def test_a_block_that_has_written_must_not_go_on(told: str, is_fault: bool) -> None:
    history = f"""
        a1 BEGIN -> BEGIN
        a2 UPDATE outside# SET balance = 1 -> UPDATE 1
        crash
        a3 COMMIT -> {told}"""
    assert bool(find_replayed_write(parse_history(history))) == is_fault


@pytest.mark.slow
def test_a_few_generated_rounds_leave_no_fault(capsys: pytest.CaptureFixture[str]) -> None:
    """The bench exits with an error on a fault, and if nothing was replayed."""
    replay_histories.main(crashes=8, calm=3, seed=1)
    assert "faults: 0" in capsys.readouterr().out
