"""Real Celery, RQ and Dramatiq on a real Redis.  Only the guard's clock is made up: each look takes a minute."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from bench.harness.ports import free_port
from flightmode.model.app.cache import QUEUE
from flightmode.parts.app.workers.rules.stalls import Activity
from flightmode.parts.app.workers.worker_processes import find_worker_programs
from tests.integration.stalled_workers_setup import CELERY, RQ, Machine, kill_group, run_machine
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]

# It never tells a client that the server has closed the connection.
RELAY = """
import asyncio, contextlib, sys
writers = []
async def copy(reader, writer):
    with contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
async def relay(reader, writer):
    writers.append(writer)
    back, there = await asyncio.open_connection("127.0.0.1", sys.argv[2])
    await asyncio.gather(copy(reader, there), copy(back, writer))
async def main():
    await (await asyncio.start_server(relay, "127.0.0.1", sys.argv[1])).serve_forever()
asyncio.run(main())
"""


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with run_machine(tmp_path) as running:
        yield running


def test_an_old_celery_whose_connections_die_in_silence_is_restarted_and_does_its_tasks(machine: Machine) -> None:
    machine.use_old_libraries()
    relay_port = free_port()
    relay = subprocess.Popen([sys.executable, "-c", RELAY, str(relay_port), str(machine.port)], start_new_session=True)
    machine.stack.callback(kill_group, relay)
    machine.variables["URL"] = machine.variables["URL"].replace(f":{machine.port}/", f":{relay_port}/")
    until_blocking(lambda: psutil.Process(relay.pid).net_connections(), "the relay listens")
    machine.start_worker(CELERY)
    machine.run_code("task.apply_async(['later'], countdown=3000); send('first')")
    machine.wait_for("first.done")
    machine.admin.client_kill_filter(user=QUEUE)
    machine.run_code("send('second')")

    assert machine.look(3) == []
    assert "SIGTERM" in machine.look()[0]
    assert machine.read_stall() == ["restarted", "celery"]
    # Its shutdown waits for the dead connections too.
    until_blocking(lambda: machine.look() and machine.worker.wait(WAIT_S), "it is killed", equals=-signal.SIGKILL)
    machine.start_worker(CELERY)
    machine.wait_for("second.done")
    assert machine.look(20) == []
    assert machine.read_stall() is None


def test_a_celery_that_no_longer_consumes_a_renamed_queue_is_restarted(machine: Machine) -> None:
    machine.configure_celery("task_default_queue = 'default'")
    machine.start_worker(CELERY)
    machine.run_code(
        "task.apply_async(['stray'], queue='nobody'); task.apply_async(['later'], countdown=3000); send('a')"
    )
    machine.wait_for("a.done")
    assert machine.look(30) == []
    assert machine.read_stall() is None

    machine.run_code("assert app.control.cancel_consumer('default', reply=True, limit=1, timeout=60)")
    machine.wait_until_nobody_polls()
    machine.run_code("send('b')")
    assert "SIGTERM" in machine.look(4)[0]
    machine.worker.wait(WAIT_S)
    machine.start_worker(CELERY)
    machine.wait_for("b.done")
    assert machine.look(30) == []


@pytest.mark.parametrize("command", [CELERY, f"{CELERY} -P threads", RQ, "dramatiq shop -p 1 -t 1"])
def test_a_long_task_that_only_sleeps_is_left_alone(machine: Machine, command: str) -> None:
    if command.startswith("dramatiq"):
        machine.use_old_libraries()
    machine.start_worker(command)
    machine.run_code("send('long')")
    machine.wait_for("long.begun")
    machine.run_code("for number in range(10): send(str(number))")
    machine.wait_until_nobody_polls()
    assert machine.look(30) == []
    seen = machine.survey()
    assert (seen.activity, len(seen.heads)) == (Activity.BUSY, 1)
    assert machine.read_stall() is None
    (machine.home / "release").touch()
    machine.wait_for("long.done")
    machine.wait_for("9.done")


@pytest.mark.parametrize("task", ["pipe", "wakeup", "fifo", "inherited", "helper"])
def test_a_task_that_waits_on_a_pipe_gets_no_signal(machine: Machine, task: str) -> None:
    if task == "inherited":
        machine.variables["INHERITS"] = "1"
    if task == "helper":
        # Only the settings name the pool, so the task's own process looks like one of prefork.
        machine.configure_celery("worker_pool = 'solo'")
    machine.start_worker(CELERY)
    machine.run_code(f"send('{task}')")
    machine.wait_for(f"{task}.begun")
    machine.run_code("for number in range(10): send(str(number))")
    machine.wait_until_nobody_polls()
    # As after a failover, nothing in the cache shows that the worker holds tasks.
    machine.admin.delete("unacked_index")
    assert machine.look(30) == []
    assert machine.read_stall() == ["unexplained", "celery"]


def test_an_idle_pool_of_several_processes_is_recognized(machine: Machine) -> None:
    machine.start_worker("celery -A shop worker -c 3 --max-tasks-per-child 1")
    machine.run_code("send('first')")
    machine.wait_for("first.done")
    (first,) = find_worker_programs(machine.list_pids())
    machine.run_code("for number in range(3): send(str(number))")
    until_blocking(lambda: set(first.child_pids) - set(machine.list_pids()["mail"]), "a process is replaced")
    until_blocking(lambda: find_worker_programs(machine.list_pids())[0].idle_children, "all are idle", equals=3)


def test_a_rate_limit_is_reported_and_not_defeated(machine: Machine) -> None:
    machine.configure_celery("task_default_rate_limit = '1/h'")
    machine.start_worker(CELERY)
    machine.run_code("for number in range(10): send(str(number))")
    machine.wait_for("0.done")
    machine.wait_until_nobody_polls()
    assert machine.look(30) == []
    assert machine.read_stall() == ["unexplained", "celery"]


def test_an_idle_rq_worker_that_misses_its_job_is_restarted(machine: Machine) -> None:
    machine.start_worker(RQ)
    machine.run_code("send('first')")
    machine.wait_for("first.done")
    until_blocking(lambda: machine.admin.info()["blocked_clients"], "the worker waits for a job")
    # RQ has no known stall.  So its record gets a queue on which it does not listen.
    (record,) = machine.admin.smembers("rq:workers")
    machine.admin.hset(record, "queues", "default,lost")
    machine.admin.rpush("rq:queue:lost", "job")
    assert "SIGTERM" in machine.look(4)[0]
    assert machine.read_stall() == ["restarted", "lost"]
    # RQ can wait a minute for the thread that listens for commands.
    assert machine.worker.wait(60 + WAIT_S) == 0
