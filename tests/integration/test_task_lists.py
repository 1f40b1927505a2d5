"""The guard on a real Redis, with tasks that kombu itself sends, takes and returns.  No worker runs."""

import importlib
import os
import time
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import redis

from flightmode.model.app.cache import QUEUE_DATABASE
from flightmode.parts.app.workers import queue_layouts, stall_guard
from flightmode.parts.app.workers.queue_layouts import QueueLayout
from flightmode.parts.app.workers.queue_survey import survey_workers
from flightmode.parts.app.workers.queue_watch import QueueWatch, WatchedWorker, update_queues
from flightmode.parts.app.workers.rules.stalls import Activity
from flightmode.parts.app.workers.task_lists import TaskLists
from flightmode.parts.app.workers.worker_processes import WorkerProgram, count_page_faults, read_inner_pid
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection, connect_blocking
from tests.integration.stalled_workers_setup import Machine, run_machine

pytestmark = pytest.mark.integration

kombu: Any = importlib.import_module("kombu")
"""It has no type annotations."""

LAYOUT = QueueLayout(
    "celery", QUEUE_DATABASE, "", ("feeds",), unacked_key="unacked", unacked_index_key="unacked_index", is_prefork=True
)
IDLE_CELERY = WorkerProgram(
    "mail", "celery", "celery -A shop worker", os.getpid(), 1, (2,), idle_children=1, busy_children=0, is_alone=True
)
FEEDS = kombu.Queue("feeds", kombu.Exchange("feeds"), "feeds")


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with run_machine(tmp_path) as running:
        yield running


@pytest.fixture
def connection(machine: Machine) -> Iterator[BlockingCacheConnection]:
    with connect_blocking("127.0.0.1", machine.port) as connection:
        connection.send_command("AUTH", machine.password)
        connection.send_command("SELECT", str(QUEUE_DATABASE))
        yield connection


@pytest.fixture
def channel(machine: Machine) -> Iterator[Any]:
    with kombu.Connection(machine.variables["URL"]) as broker:
        yield broker.default_channel


def send_task(channel: Any, queue: Any = FEEDS, exchange: str = "", routing_key: str = "feeds") -> None:
    headers = {"id": "7", "task": "shop.export"}
    kombu.Producer(channel).publish([], exchange=exchange, routing_key=routing_key, headers=headers, declare=[queue])


def return_and_retake(channel: Any, queue: str = "feeds") -> None:
    channel.basic_get(queue).reject(requeue=True)
    assert channel.basic_get(queue)


@pytest.mark.parametrize(
    ("queue", "exchange", "routing_key"),
    [
        (kombu.Queue("feeds", kombu.Exchange("tasks", "topic"), "feed.#"), "tasks", "feed.import"),
        (kombu.Queue("feeds", kombu.Exchange("tasks"), "import"), "tasks", "import"),
        (kombu.Queue("entrées", kombu.Exchange("tasks"), "entrées"), "", "entrées"),
    ],
)
def test_a_held_task_is_counted_for_its_queue_whatever_its_routing_key(
    connection: BlockingCacheConnection, channel: Any, queue: Any, exchange: str, routing_key: str
) -> None:
    send_task(channel, queue, exchange, routing_key)
    return_and_retake(channel, queue.name)
    layout = replace(LAYOUT, queues=(queue.name,))
    lists = TaskLists(connection, layout, queue.name)
    (returned,) = lists.list_retaken_tasks()
    assert replace(lists, queue="other").list_retaken_tasks() == []
    # It may be obeying a rate limit.
    assert survey_workers(connection, [IDLE_CELERY], {"mail": layout})["mail"].activity is Activity.UNKNOWN
    assert lists.set_aside(returned.task, is_alone=True)
    assert lists.put_back(returned.task)
    assert channel.basic_get(queue.name).headers["id"] == "7"


@pytest.mark.slow
def test_the_queue_of_a_celery_that_does_not_answer_is_guessed_only_while_it_does_not_poll(
    machine: Machine, connection: BlockingCacheConnection, channel: Any
) -> None:
    def list_waiting_queues(program: WorkerProgram) -> list[str]:
        return [head.split()[1] for head in survey_workers(connection, [program], {})["mail"].heads]

    send_task(channel)
    assert list_waiting_queues(IDLE_CELERY) == ["feeds"]
    assert list_waiting_queues(replace(IDLE_CELERY, command="celery -A shop worker -Q mail")) == []
    with redis.Redis.from_url(machine.variables["URL"], single_connection_client=True) as relay:
        relay.blmove("mail", "mail", 1, "RIGHT", "RIGHT")
        assert list_waiting_queues(IDLE_CELERY) == []


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("share", "is_judged"), [(0.94, True), (1.05, False)])
def test_a_worker_is_not_judged_while_the_cache_is_too_full_to_hand_out_tasks(
    machine: Machine, connection: BlockingCacheConnection, channel: Any, share: float, *, is_judged: bool
) -> None:
    send_task(channel)
    machine.admin.setrange("ballast", 6 << 20, "x")
    memory = machine.admin.info("memory")
    machine.admin.config_set("maxmemory", int((memory["used_memory"] - memory["mem_not_counted_for_evict"]) / share))
    assert bool(survey_workers(connection, [IDLE_CELERY], {"mail": LAYOUT})) == is_judged


def test_one_queue_that_fails_does_not_hide_the_others(
    machine: Machine, connection: BlockingCacheConnection, channel: Any
) -> None:
    machine.admin.set("flightmode:aside:broken", "no list")
    send_task(channel)
    watch = QueueWatch({"mail": WatchedWorker("1 1", layout=replace(LAYOUT, queues=("broken", "feeds")))})
    log: list[str] = []
    for now_s in (0, 7 * 3600):
        watch = update_queues(connection, watch, watch, now_s, log)
    assert [late.queue for late in watch.report.late] == ["feeds"]
    assert ["'broken' is not judged" in line for line in log] == [True, True]


@pytest.mark.slow
def test_a_look_ends_at_its_deadline_and_writes_its_report(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stall_guard, "_LOOK_S", 0.2)
    machine.admin.client_pause(3000)
    began_s = time.monotonic()
    (line,) = stall_guard.guard_workers(machine.cache_url, {}, machine.home, 0)
    assert time.monotonic() - began_s < 2.5
    assert "not judged" in line
    assert machine.read_stall() is None


@pytest.mark.slow
@pytest.mark.parametrize(("library", "key"), [("celery", "feeds"), ("rq", "queue:feeds")])
@pytest.mark.parametrize("arrivals", [1, 20, 999, 1000, 2345])
def test_the_tasks_that_still_wait_are_counted(
    machine: Machine, connection: BlockingCacheConnection, library: str, key: str, arrivals: int
) -> None:
    admin = machine.admin
    add, take = (admin.lpush, admin.rpop) if library == "celery" else (admin.rpush, admin.lpop)
    lists = TaskLists(connection, replace(LAYOUT, library=library), "feeds")
    add(key, *(f"old {number}" for number in range(30)))
    first, _ = lists.read_list(key, "", is_hit=False)
    assert first is not None
    add(key, *(f"new {number}" for number in range(arrivals)))
    for taken, survivors in ((7, 23), (22, 1), (1, 0)):
        take(key, taken)
        look, _ = lists.read_list(key, first.newest, is_hit=False)
        assert look is not None
        assert (look.survivors, look.length) == (survivors, survivors + arrivals)


@pytest.mark.slow
def test_a_backlog_of_large_tasks_is_not_copied_into_a_script(
    machine: Machine, connection: BlockingCacheConnection
) -> None:
    machine.admin.lpush("feeds", *(f"{number:08000}" for number in range(1000)))
    lists = TaskLists(connection, LAYOUT, "feeds")
    first, _ = lists.read_list("feeds", "", is_hit=False)
    assert first is not None
    lists.read_list("feeds", first.newest, is_hit=False)
    assert machine.admin.info("memory")["used_memory_lua"] < 1 << 20


@pytest.mark.slow
def test_a_task_that_stays_aside_is_tried_again_after_a_restart(
    machine: Machine, connection: BlockingCacheConnection, channel: Any
) -> None:
    watch = QueueWatch({"mail": WatchedWorker("first", layout=LAYOUT)}, memory_kills=0)
    minutes = count()

    def look(times: int = 1, *, kills: int = 0, process: str = "") -> list[str]:
        nonlocal watch
        for _ in range(times):
            worker = watch.workers["mail"]
            worker = replace(worker, process=process or worker.process, loss_counter=worker.loss_counter + kills)
            after = replace(watch, workers={"mail": worker}, memory_kills=worker.loss_counter)
            watch = update_queues(connection, watch, after, 60.0 * next(minutes), [])
        return [task.state for task in watch.report.killed]

    def kill_twice() -> list[str]:
        return_and_retake(channel)
        assert look(kills=1) == []
        (tag,) = machine.admin.hkeys("unacked")
        channel.qos.reject(kombu.utils.encoding.bytes_to_str(tag), requeue=True)
        return look(kills=1)

    send_task(channel)
    assert kill_twice() == ["aside"]
    assert look(6) == []
    assert kill_twice() == ["stays-aside"]
    assert look(30) == ["stays-aside"]
    assert look(kills=1, process="after a kill") == ["stays-aside"]
    assert look(process="after a deploy") == ["aside"]
    assert look(6) == []
    assert (machine.admin.llen("feeds"), machine.admin.hlen("unacked")) == (1, 0)


@pytest.mark.slow
def test_a_child_that_ends_while_memory_suffices_gets_no_task_set_aside(
    machine: Machine, connection: BlockingCacheConnection, channel: Any
) -> None:
    """Where the cgroup counts no kills, `worker_max_tasks_per_child` changes the loss counter too."""
    watch = QueueWatch({"mail": WatchedWorker("first", layout=LAYOUT)}, memory_kills=0)
    send_task(channel)
    for minute in range(1, 4):
        channel.basic_get("feeds").reject(requeue=True)
        message = channel.basic_get("feeds")
        after = replace(watch, workers={"mail": replace(watch.workers["mail"], loss_counter=minute)})
        watch = update_queues(connection, watch, after, 60.0 * minute, [])
        assert (watch.report.killed, watch.report.short_of_memory) == ((), ())
        message.reject(requeue=True)
    assert machine.admin.llen("feeds") == 1


@pytest.mark.parametrize("names", [{}, {"unacked_key": "held", "unacked_index_key": "held_since"}])
def test_a_held_task_is_found_under_the_key_prefix_that_celery_reports(
    machine: Machine, connection: BlockingCacheConnection, monkeypatch: pytest.MonkeyPatch, names: dict[str, str]
) -> None:
    options = {"global_keyprefix": "shop-", **names}

    def answer(_connection: object, database: int, prefix: str, *_: object) -> list[tuple[str, str, Any]]:
        stats = {
            "pid": read_inner_pid(IDLE_CELERY.pid),
            "rusage": {"minflt": count_page_faults(IDLE_CELERY.pid)},
            "pool": {},
            "broker": {"transport_options": options},
        }
        replies = [("stats", "celery@ams", stats), ("active_queues", "celery@ams", [{"name": "feeds"}])]
        return replies if (database, prefix) == (QUEUE_DATABASE, "shop-") else []

    monkeypatch.setattr(queue_layouts, "ask_celery_workers", answer)
    with kombu.Connection(machine.variables["URL"], transport_options=options) as broker:
        send_task(broker.default_channel)
        return_and_retake(broker.default_channel)
        layouts = queue_layouts.learn_layouts(connection, [IDLE_CELERY], [IDLE_CELERY], {}, may_scan=True)
        connection.send_command("SELECT", str(QUEUE_DATABASE))
        returned = TaskLists(connection, layouts["mail"], "feeds").list_retaken_tasks()
        assert [sighting.task.name for sighting in returned] == ["shop.export"]
