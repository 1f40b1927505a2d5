"""The guard learns where real workers have their queues, how old the tasks are, and which task exhausts the memory."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from flightmode.model.app.cache import APP, QUEUE_DATABASE
from flightmode.parts.app.workers.queue_survey import survey_workers
from flightmode.parts.app.workers.stall_guard import guard_workers, read_watch
from flightmode.parts.app.workers.task_lists import TaskLists
from flightmode.parts.app.workers.worker_processes import count_memory_kills, find_worker_programs
from flightmode.parts.cache.blocking_connection import connect_blocking
from flightmode.parts.cache.provision.credentials import account_password, cache_url
from tests.integration.cache_server import run_relayed_cache
from tests.integration.server_dirs import room
from tests.integration.stalled_workers_setup import CELERY, RQ, Machine, kill_group, run_machine
from tests.memory_limit import limit_memory
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]

QUICK = f"{CELERY} --without-mingle"
MANUAL = "task_acks_late = task_reject_on_worker_lost = True\nworker_prefetch_multiplier = 1\n"
UNUSUAL = """
broker_transport_options = {"priority_steps": list(range(10)), "sep": ":", "global_keyprefix": "shop-"}
task_default_queue = "orders"
worker_pool_start_method = "spawn"
imports = ["shop"]
"""
REDELIVERED = '"redelivered": true, "retries"'


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with run_machine(tmp_path) as running:
        yield running


def use_database_1(machine: Machine) -> None:
    for name in ("URL", "RQ_REDIS_URL"):
        machine.variables[name] = machine.variables[name].removesuffix(str(QUEUE_DATABASE)) + "1"


def list_killed(machine: Machine) -> list[tuple[str, str]]:
    return [(task.name, task.state) for task in machine.read_queues().killed]


def look_after_kills_until(machine: Machine, state: str) -> None:
    for _ in range(6):
        kills = count_memory_kills()
        until_blocking(count_memory_kills, "the task is killed again", holds=(kills + 1).__lt__)
        machine.look()
        if list_killed(machine):
            break
    assert list_killed(machine) == [("work", state)]


def test_a_stalled_celery_with_unusual_settings_is_restarted(machine: Machine) -> None:
    use_database_1(machine)
    machine.configure_celery(UNUSUAL)
    machine.start_worker(QUICK)
    machine.run_code("send('first')")
    machine.wait_for("first.done")
    until_blocking(lambda: machine.survey().is_pool_idle, "the pool is idle")
    machine.run_code(
        "assert app.control.cancel_consumer('orders', reply=True, limit=1, timeout=60)\n"
        "import time; time.sleep(1.5); task.apply_async(['urgent'], priority=7)"
    )
    assert machine.look(3) == []
    assert "SIGTERM" in machine.look()[0]
    assert machine.read_stall() == ["restarted", "orders"]


def test_a_busy_process_of_the_spawn_pool_is_left_alone(machine: Machine) -> None:
    machine.variables["C_FORCE_ROOT"] = "1"
    machine.configure_celery(f"{UNUSUAL}task_serializer = 'pickle'\naccept_content = ['json', 'pickle']")
    machine.start_worker(QUICK)
    machine.run_code("for name in ['long', *'0123456789']: send(name)")
    machine.wait_for("long.begun")
    assert machine.look(20) == []
    assert (machine.read_stall(), machine.read_queues().late) == (None, ())


def test_two_workers_with_one_node_name_are_told_apart(machine: Machine) -> None:
    machine.start_worker(f"{QUICK} -Q reports")
    reports = machine.list_pids()["mail"]
    machine.start_worker(QUICK, is_watched=False)

    def list_queues() -> dict[str, tuple[str, ...]]:
        guard_workers(machine.cache_url, {"reports": reports, **machine.list_pids()}, machine.home, 0)
        return {name: layout.queues for name, layout in read_watch(machine.home).layouts.items()}

    until_blocking(list_queues, "both have answered", equals={"reports": ("reports",), "mail": ("celery",)})


@pytest.mark.parametrize(
    "settings", ["worker_enable_remote_control = False", "task_serializer = 'pickle'\naccept_content = ['pickle']"]
)
def test_a_celery_that_does_not_answer_is_named_and_goes_on(machine: Machine, settings: str) -> None:
    machine.variables["C_FORCE_ROOT"] = "1"
    machine.configure_celery(settings)
    machine.start_worker(QUICK, is_watched=False)
    machine.run_code("send('first')")
    machine.wait_for("first.done")
    machine.look(3)
    assert machine.read_queues().unwatched == ("mail",)
    machine.run_code("send('second')")
    machine.wait_for("second.done")


def test_a_celery_that_stalls_before_the_first_look_is_restarted(machine: Machine) -> None:
    machine.configure_celery("task_default_queue = 'orders'")
    machine.start_worker(f"{QUICK} --without-gossip", is_watched=False)
    machine.run_code("send('first')")
    machine.wait_for("first.done")
    machine.run_code("assert app.control.cancel_consumer('orders', reply=True, limit=1, timeout=60)")
    machine.wait_until_nobody_polls()
    machine.run_code("send('second')")
    assert machine.look(3) == []
    assert "SIGTERM" in machine.look()[0]
    assert machine.read_stall() == ["restarted", "orders"]


def test_the_guard_asks_a_celery_and_sees_it_poll_through_the_relay(tmp_path: Path) -> None:
    with room("fm-cache-") as home, run_relayed_cache(home) as relayed, ExitStack() as stack:
        admin = stack.enter_context(relayed.connect_directly("ams"))
        machine = Machine(tmp_path, admin, account_password(home, APP), stack)
        machine.cache_url = cache_url(relayed.config, home)
        machine.variables |= {"URL": relayed.url, "C_FORCE_ROOT": "1"}
        machine.configure_celery("task_serializer = 'pickle'\naccept_content = ['json', 'pickle']")
        machine.start_worker(f"{QUICK} --without-gossip")
        machine.run_code("task.apply_async(['stray'], queue='nobody'); send('first')")
        machine.wait_for("first.done")
        assert machine.look(5) == []
        with connect_blocking("127.0.0.1", relayed.config.cache.port) as connection:
            connection.send_command("AUTH", machine.password)
            programs = find_worker_programs(machine.list_pids())

            def list_guessed_heads() -> tuple[str, ...]:
                return survey_workers(connection, programs, {})["mail"].heads

            until_blocking(list_guessed_heads, "the stray task is not taken for its own", equals=())
            machine.run_code("assert app.control.cancel_consumer('celery', reply=True, limit=1, timeout=60)")
            until_blocking(list_guessed_heads, "it no longer polls")
        machine.run_code("import time; time.sleep(1.5); send('second')")
        assert "SIGTERM" in machine.look(4)[0]


@pytest.mark.parametrize(("command", "key"), [(QUICK, "celery"), (RQ, "shop:queue:default")])
def test_a_queue_that_moves_too_slowly_is_reported_with_its_age(machine: Machine, command: str, key: str) -> None:
    machine.variables["RQ_KEY_PREFIX"] = "shop"
    machine.configure_celery(MANUAL)
    machine.start_worker(command)
    machine.run_code("send('long')\nfor number in range(900): send(str(number))")
    machine.wait_for("long.begun")
    machine.wait_until_nobody_polls()
    take, add = (
        (machine.admin.lpop, machine.admin.rpush) if command == RQ else (machine.admin.rpop, machine.admin.lpush)
    )
    length = machine.admin.llen(key)
    for minute in range(11):
        assert machine.read_queues().late == ()
        take(key)
        add(key, *(f"{minute} {number}" for number in range(1200)))
        machine.look()
    assert [(late.age_s, late.length) for late in machine.read_queues().late] == [(600, length + 11 * 1199)]
    take(key, length + 5 * 1200)
    machine.look()
    assert machine.read_queues().late == ()


def test_a_celery_task_that_exhausts_the_memory_is_set_aside_tried_again_and_kept(machine: Machine) -> None:
    machine.configure_celery(MANUAL)
    machine.start_worker("celery -A shop worker -c 2 --without-mingle")
    with limit_memory(machine.list_pids()["mail"], 150):
        machine.run_code("send('long')")
        machine.wait_for("long.begun")
        machine.run_code("send('big'); send('other')")
        look_after_kills_until(machine, "aside")
        machine.wait_for("other.done")
        (machine.home / "release").touch()
        machine.wait_for("long.done")
        until_blocking(lambda: machine.admin.hlen("unacked") + machine.admin.llen("celery"), "all is done", equals=0)
        assert ["put back" in line for line in machine.look(6)] == [True]
        look_after_kills_until(machine, "stays-aside")
        assert machine.look(30) == []
        assert machine.admin.llen("flightmode:aside:celery") == 1

    kill_group(machine.worker)
    machine.start_worker(QUICK)
    assert ["put back" in line for line in machine.look(6)] == [True]
    machine.wait_for("big.done")
    machine.look()
    assert list_killed(machine) == []


def test_a_killed_task_is_found_at_the_end_of_a_long_queue(machine: Machine) -> None:
    machine.configure_celery(MANUAL)
    machine.start_worker(QUICK)
    machine.run_code("send('long')")
    machine.wait_for("long.begun")
    machine.wait_until_nobody_polls()
    machine.run_code("send('big')")
    returned = machine.admin.eval("return (redis.call('LPOP', 'celery'):gsub('\"retries\"', ARGV[1]))", 0, REDELIVERED)
    machine.admin.lpush("celery", returned, *map(str, range(1500)))
    with connect_blocking("127.0.0.1", machine.port) as connection:
        connection.send_command("AUTH", machine.password)
        connection.send_command("SELECT", str(QUEUE_DATABASE))
        lists = TaskLists(connection, read_watch(machine.home).layouts["mail"], "celery")
        _, (sighting,) = lists.read_list("celery", "", is_hit=True)
        assert [lists.set_aside(sighting.task, is_alone=True) for _ in range(2)] == [True, False]
        assert lists.list_aside() == [(sighting.task, "aside")]
    assert machine.admin.lrange("flightmode:aside:celery", 0, -1) == [returned]
    assert machine.admin.lpos("celery", returned) is None


def test_an_innocent_thread_is_set_aside_only_for_a_while(machine: Machine) -> None:
    options = "broker_transport_options = {'unacked_restore_interval': 1, 'unacked_restore_throttle': 1}"
    machine.configure_celery(MANUAL + options)
    command = "celery -A shop worker -c 2 -P threads --without-mingle"
    machine.start_worker(command)
    for death in range(3):
        assert list_killed(machine) == []
        with limit_memory(machine.list_pids()["mail"], 150):
            if death:
                # `visibility_timeout` has passed.
                machine.admin.zunionstore("unacked_index", {"unacked_index": 0.5})
            else:
                machine.run_code("send('long'); send('big')")
            machine.worker.wait(WAIT_S)
        machine.start_worker(command)
    assert list_killed(machine) == [("work", "aside")] * 2
    assert machine.admin.hlen("unacked") == 0
    (machine.home / "release").touch()
    assert ["put back" in line for line in machine.look(13)] == [True, True]
    machine.wait_for("long.done")


def test_a_task_that_celery_drops_after_a_kill_causes_a_warning(machine: Machine) -> None:
    machine.start_worker(QUICK)
    (program,) = find_worker_programs(machine.list_pids())
    with limit_memory(machine.list_pids()["mail"], 150):
        machine.run_code("send('big'); send('other')")
        machine.wait_for("other.done")
    assert not {*program.child_pids} & {*machine.list_pids()["mail"]}
    assert machine.look() == []
    assert machine.read_queues().short_of_memory == ("mail",)


def test_an_rq_job_that_exhausts_the_memory_is_named_while_it_is_failed(machine: Machine) -> None:
    machine.start_worker(RQ)
    with limit_memory(machine.list_pids()["mail"], 150):
        machine.run_code("send('big'); send('no/such/folder'); send('other')")
        machine.wait_for("other.done")
    machine.look(3)
    assert list_killed(machine) == [("work.work", "failed")]
    machine.admin.delete("rq:failed:default")
    machine.look()
    assert list_killed(machine) == []
