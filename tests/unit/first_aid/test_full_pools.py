"""The remedies for a full pool: whom the rule chooses, and when the duty applies them."""

from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.config.proxy import ProxyPool
from flightmode.first_aid.choose_remedies import choose_remedies, is_within_rate_limits
from flightmode.first_aid.diagnose_causes import diagnose_causes
from flightmode.health.client_findings import add_cause_to_finding
from flightmode.health.facts import Heard
from flightmode.health.finding import Finding
from flightmode.health.first_aid_findings import announce_first_aid
from flightmode.model.monitoring.first_aid import AUTOMATIC, AppliedRemedy, RemedyOutcome, describe_applied_remedy
from flightmode.model.postgres.postgres_activity import FullPool, PostgresActivity, PostgresSession
from flightmode.model.traffic import proxy_traffic
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from flightmode.steward.full_pools import PoolSettings, find_full_pools
from flightmode.store import codec
from tests.unit.activities import REPORT
from tests.unit.asgi import call
from tests.unit.steward.first_aid_setup import World

POOL = FullPool("web", "shop", "app", 20, frozenset(range(300)))
QUEUE = PoolQueue(waiting=3, oldest_wait_s=20, busy_servers=20, server_pids=tuple(range(300)))
LEAKED = "idle in transaction"
ORM_QUERY = f"SELECT {'orders.total, ' * 50}orders.id FROM orders"


def sessions(count: int, first_pid: int = 100, **changes: Any) -> list[PostgresSession]:
    """Return sessions that run the same query with lists of values that differ in length."""
    pids = range(first_pid, first_pid + count)
    queries = {pid: "SELECT * FROM orders WHERE note IN (" + "'secret', " * (pid % 3) + f"{pid})" for pid in pids}
    return [replace(replace(REPORT, pid=pid, statement=queries[pid], state_s=40), **changes) for pid in pids]


def full(*held: PostgresSession) -> PostgresActivity:
    return PostgresActivity(held, full_pools=(POOL,), read_only_pids=frozenset(session.pid for session in held))


@pytest.mark.parametrize(("state", "kind"), [("active", "cancel"), (LEAKED, "terminate")])
def test_only_the_sessions_that_hold_the_pool_and_have_only_read_are_chosen(state: str, kind: str) -> None:
    spared = (
        *sessions(1, 200, state=state, application="pg_dump"),
        *sessions(1, 201, state=state, state_s=1),
        *sessions(1, 900, state=state),
        *sessions(1, 203, state=state, role="reports"),
        *sessions(1, 204, state=state, database="blog"),
        REPORT,
    )
    look = full(*sessions(13, state=state), *spared)
    look = replace(look, read_only_pids=look.read_only_pids - {112})
    (remedy,) = choose_remedies(look)
    assert (remedy.kind, remedy.pool_pids) == (kind, tuple(range(100, 112)))
    assert "secret" not in str(remedy)
    assert diagnose_causes(look, (remedy,)).found[0].remedy == "flightmode first-aid"


NO_REMEDY = {
    "nobody is hurt by the queries": replace(full(*sessions(20)), full_pools=()),
    "nobody is hurt by the leaks": replace(full(*sessions(20, state=LEAKED)), full_pools=()),
    "the statements write": replace(full(*sessions(20)), read_only_pids=frozenset()),
    "the leaks have written": replace(full(*sessions(20, state=LEAKED)), read_only_pids=frozenset()),
    "the query holds only half": full(*sessions(10), *sessions(10, 200, statement="SELECT other()")),
    "few have leaked": full(*sessions(9, state=LEAKED)),
    "the application calls a slow service": full(*sessions(20, state=LEAKED, state_s=9)),
    "the leaks are another pool's, or connect directly": full(*sessions(20, 900, state=LEAKED)),
    "the queries are another pool's, or connect directly": full(*sessions(20, 900)),
    "clients have only begun to wait": replace(full(*sessions(20)), full_pools=(replace(POOL, has_finding=False),)),
    "two queries differ only at their ends": full(
        *sessions(10, statement=f"{ORM_QUERY} WHERE id = 1"), *sessions(10, 200, statement=f"{ORM_QUERY} WHERE paid")
    ),
    "two queries differ only after PostgreSQL's cut": full(
        *sessions(10, statement=ORM_QUERY, cut_query_id=1), *sessions(10, 200, statement=ORM_QUERY, cut_query_id=2)
    ),
    "a fast query is in demand": full(*sessions(20, state_s=0.5)),
    "the queries wait for a lock": full(*sessions(20, event="Lock:relation")),
    "one report holds a pool of one": replace(full(REPORT), full_pools=(replace(POOL, servers=1),)),
    "a parallel export": full(*sessions(20, statement="COPY orders TO STDOUT")),
    "a procedure": full(*sessions(20, statement="CALL close_books()")),
    "a write follows": full(*sessions(20, statement="SELECT slow(); DELETE FROM orders")),
}


@pytest.mark.parametrize("name", NO_REMEDY)
def test_nothing_is_signalled_when(name: str) -> None:
    assert choose_remedies(NO_REMEDY[name]) == ()


BESIDE_THE_LEAKS = {
    "a data migration that has only read so far": sessions(1, 200, statement="SELECT id, name FROM customers"),
    "another program after the same query": sessions(1, 200, application="manage.py"),
    "the new workers of a renamed dump": sessions(4, 200, statement="SET TRANSACTION SNAPSHOT '00000003-1B-1'"),
    "its workers between two batches": sessions(4, 200, statement="FETCH 100 FROM _pg_dump_cursor"),
    "its workers after a table": sessions(4, 200, statement="COPY public.orders (id) TO stdout;"),
}


@pytest.mark.parametrize("name", BESIDE_THE_LEAKS)
def test_an_idle_session_is_not_ended_with_the_leaks_if_it_is(name: str) -> None:
    bystanders = (replace(session, state=LEAKED) for session in BESIDE_THE_LEAKS[name])
    (remedy,) = choose_remedies(full(*sessions(12, state=LEAKED), *bystanders))
    assert remedy.pool_pids == tuple(range(100, 112))


def test_of_young_leaks_only_the_oldest_quarter_is_ended_and_the_rest_need_not_wait_a_minute() -> None:
    look = full(*sessions(15, state=LEAKED, state_s=10), *sessions(5, 200, state=LEAKED, state_s=11))
    (early,) = choose_remedies(replace(look, full_pools=(replace(POOL, has_finding=False),)))
    assert early.pool_pids == tuple(range(200, 205))
    acts = [AppliedRemedy("a", early, "ams", AUTOMATIC, 0.0, RemedyOutcome.FAILED, "")]
    (late,) = choose_remedies(full(*sessions(15, state=LEAKED, state_s=30)))
    assert len(late.pool_pids) == 15
    assert [is_within_rate_limits(remedy, acts, 20) for remedy in (early, late)] == [False, True]


def test_a_pool_is_freed_at_most_once_a_minute_and_ten_times_an_hour() -> None:
    (remedy,) = choose_remedies(full(*sessions(20)))
    (later,) = choose_remedies(full(*sessions(20, 202)))
    acts = [AppliedRemedy("a", remedy, "ams", AUTOMATIC, 60.0 * minute, RemedyOutcome.DONE, "") for minute in range(10)]
    assert [is_within_rate_limits(later, acts[:1], wall_s) for wall_s in (59, 60)] == [False, True]
    assert [is_within_rate_limits(later, acts, wall_s) for wall_s in (3000, 3600)] == [False, True]


def test_the_heavy_statement_is_named_and_not_the_oldest_even_between_two_runs() -> None:
    look = PostgresActivity((REPORT, *sessions(2, 102, state_s=3)))
    (cause,) = diagnose_causes(PostgresActivity(), (), [look]).found
    assert "`SELECT * FROM orders WHERE note IN (?)` is 2 of them" in cause.what
    recorded = add_cause_to_finding(Finding("FM975"), cause).heavy_statement
    assert recorded == "The slow statement is `SELECT * FROM orders WHERE note IN (?)`"


def answer(queue: PoolQueue, ago_s: float = 1.0) -> dict[str, Any]:
    traffic = ProxyTraffic(pools=(PoolTraffic("shop", "app", queue=queue),))
    return {"proxies": [codec.to_data(Heard("web", ago_s, traffic))]}


@pytest.mark.slow
def test_a_pool_counts_as_full_only_while_its_customers_are_hurt() -> None:
    plain = PoolSettings((), {})
    assert find_full_pools([answer(QUEUE), answer(QUEUE), {"proxies": [7]}], plain) == (POOL,)
    assert find_full_pools([answer(PoolQueue()), answer(QUEUE, ago_s=6)], plain) == ()
    assert find_full_pools([answer(QUEUE, ago_s=21)], plain) == ()
    assert find_full_pools([answer(QUEUE)], PoolSettings(("app",), {})) == ()
    for change in ({"oldest_wait_s": 3}, {"paused": True}, {"why": "refused"}, {"server_pids": ()}):
        assert find_full_pools([answer(replace(QUEUE, **change))], plain) == ()
    assert find_full_pools([answer(replace(QUEUE, oldest_wait_s=5))], plain) == (replace(POOL, has_finding=False),)
    renamed = PoolSettings((), {"shop": ProxyPool(dbname="shop_2", user="web")})
    assert find_full_pools([answer(QUEUE)], renamed) == (replace(POOL, database="shop_2", role="web"),)


async def report_queue(world: World, queue: PoolQueue) -> None:
    body = {"traffic": asdict(ProxyTraffic(pools=(PoolTraffic("shop", "app", queue=queue),)))}
    assert (await call(world.apps["wit"], "POST", proxy_traffic.PATH, body, certificate="ams")).status == 204


@pytest.mark.parametrize(("setting", "signals"), [("always", 20), ("in-flight", 0), ("never", 0)])
async def test_the_duty_frees_a_pool_under_its_setting_and_says_so(tmp_path: Path, setting: str, signals: int) -> None:
    world = World(tmp_path, setting)
    world.activity = PostgresActivity(tuple(sessions(20, state=LEAKED, state_s=90)))
    await world.round()
    assert world.signalled == [], "no proxy has reported that clients wait"
    await report_queue(world, QUEUE)
    await world.round()
    assert len(world.signalled) == signals
    if signals:
        (act,) = world.acts
        assert describe_applied_remedy(act).startswith("End 20 sessions with a leaked transaction (app in shop, from")
        assert act.seen == "It ended 20 sessions, in which nothing had been written."
    else:
        assert len((await world.seen()).plan) == 1


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("idle_s", "offered"), [(10, 5), (30, 20), (89, 20)])
async def test_only_a_person_ends_requests_that_may_wait_for_a_payment_provider(
    tmp_path: Path, idle_s: float, offered: int
) -> None:
    world = World(tmp_path, "always")
    world.activity = PostgresActivity(tuple(sessions(20, state=LEAKED, state_s=idle_s)))
    await report_queue(world, QUEUE)
    await world.round()
    assert world.signalled == []
    (remedy,) = (await world.seen()).plan
    await world.press(remedy.id)
    await world.round()
    assert len(world.signalled) == offered


async def test_a_request_that_may_wait_for_a_payment_provider_is_not_ended_with_older_leaks(tmp_path: Path) -> None:
    world = World(tmp_path, "always")
    leaks = sessions(12, state=LEAKED, state_s=90)
    world.activity = PostgresActivity((*leaks, *sessions(8, 200, state=LEAKED, state_s=80)))
    await report_queue(world, QUEUE)
    await world.round()
    assert [pid for _, pid in world.signalled] == [leak.pid for leak in leaks]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sequel", "outcome", "words"),
    [
        ("free", "done", "no client was waiting"),
        ("clients wait", "failed", "clients have waited up to 20 s"),
        ("the query is back", "failed", "a slow statement holds most of it"),
        ("silence", "failed", "It is unknown"),
        ("restart", "failed", "It is unknown"),
    ],
)
async def test_only_a_later_report_makes_a_remedy_done(tmp_path: Path, sequel: str, outcome: str, words: str) -> None:
    world = World(tmp_path, "always")
    world.activity = PostgresActivity(tuple(sessions(20)))
    await report_queue(world, QUEUE)
    await world.round()
    await report_queue(world, PoolQueue())
    world.pass_time(5)
    await world.round()
    assert [act.outcome for act in world.acts] == ["running"], "the pool was free only just after the signal"
    assert list(announce_first_aid(world.acts, world.wall_s())) == []
    if sequel == "silence":
        world.pass_time(15)
    elif sequel == "restart":
        world.duty = world.started()
    else:
        await report_queue(world, QUEUE if sequel == "clients wait" else PoolQueue())
    if sequel == "the query is back":
        world.activity = PostgresActivity(tuple(sessions(20)))
    await world.round()
    (act,) = world.acts
    assert act.outcome == outcome
    assert act.seen.startswith("It cancelled 20 statements")
    assert words in act.seen


@pytest.mark.parametrize(("address", "outcome"), [(REPORT.address, "failed"), ("10.0.0.99", "done")])
async def test_a_pool_that_new_leaks_have_filled_is_not_free_although_nobody_waits_yet(
    tmp_path: Path, address: str, outcome: str
) -> None:
    world = World(tmp_path, "always")
    leaks = sessions(20, state=LEAKED, state_s=90)
    world.activity = PostgresActivity(tuple(leaks))
    await report_queue(world, QUEUE)
    await world.round()
    world.pass_time(5)
    await report_queue(world, PoolQueue())
    world.activity = PostgresActivity((*leaks[5:], *sessions(5, 900, state=LEAKED, state_s=4, address=address)))
    await world.round()
    assert [act.outcome for act in world.acts] == [outcome]


@pytest.mark.slow
async def test_the_remedies_of_one_round_count_against_the_hourly_limit(tmp_path: Path) -> None:
    world = World(tmp_path, "always")
    roles = {f"app_{number}": 100 * number for number in range(1, 5)}
    queues = {role: replace(QUEUE, server_pids=tuple(range(pid, pid + 20))) for role, pid in roles.items()}
    pools = tuple(PoolTraffic("shop", role, queue=queue) for role, queue in queues.items())
    body = {"traffic": asdict(ProxyTraffic(pools=pools))}
    for _ in range(3):
        runs = (session for role, pid in roles.items() for session in sessions(20, pid, role=role))
        world.activity = PostgresActivity(tuple(runs))
        assert (await call(world.apps["wit"], "POST", proxy_traffic.PATH, body, certificate="ams")).status == 204
        await world.round()
        world.pass_time(61)
    assert len(world.acts) == 10


def test_a_remedy_is_announced_also_if_its_node_fails_before_the_check() -> None:
    (remedy,) = choose_remedies(full(*sessions(20)))
    act = AppliedRemedy("a", remedy, "ams", AUTOMATIC, 0.0, RemedyOutcome.RUNNING, "It cancelled 20 statements.")
    (finding,) = announce_first_aid([act], 45)
    assert "It cancelled 20 statements." in finding.what
