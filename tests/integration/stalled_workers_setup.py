"""One real worker on a real Redis, and the stall guard with a made-up clock."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import redis

from bench.harness.ports import free_port
from flightmode.model.app import app_report
from flightmode.model.app.app_report import QueuesReport
from flightmode.model.app.cache import APP, NODE, QUEUE, QUEUE_DATABASE
from flightmode.parts.app.workers.queue_survey import survey_workers
from flightmode.parts.app.workers.rules.stalls import WorkerLook
from flightmode.parts.app.workers.stall_guard import guard_workers, read_watch
from flightmode.parts.app.workers.worker_processes import find_worker_programs
from flightmode.parts.cache.blocking_connection import connect_blocking
from flightmode.parts.cache.provision.credentials import account_password
from flightmode.store import codec
from tests.integration.cache_server import run_cache_server
from tests.integration.old_libraries_setup import OLD_PYTHON, install_old_libraries
from tests.integration.server_dirs import room
from tests.wait import WAIT_S, until_blocking

WORK = """
import os, time
INHERITED = os.pipe() if "INHERITS" in os.environ else None
if "INHERITS_FIFO" in os.environ:
    INHERITED = [os.open("commands", os.O_RDONLY)]
def work(name):
    open(f"{name}.begun", "w").close()
    while name == "long" and not os.path.exists("release"):
        time.sleep(0.1)
    if name == "big":
        time.sleep(1)
        b"x" * (400 << 20)
    if name == "pipe":
        os.read(os.pipe()[0], 1)
    if name == "wakeup":
        reader, writer = os.pipe()
        os.set_blocking(writer, False)
        os.read(reader, 1)
    if name == "fifo":
        os.mkfifo("fifo")
        os.read(os.open("fifo", os.O_RDWR), 1)
    if name == "inherited":
        os.read(INHERITED[0], 1)
    if name == "helper":
        import multiprocessing
        helper = multiprocessing.get_context("fork").Process(target=os.read, args=(os.pipe()[0], 1))
        helper.start()
        helper.join()
    open(f"{name}.done", "w").close()
"""
SHOPS = {
    "celery": """
import os, celery, work
app = celery.Celery("shop", broker=os.environ["URL"])
task = app.task(work.work, name="work")
send = task.delay
""",
    "rq": """
import os, redis, rq
def send(name):
    rq.Queue(connection=redis.from_url(os.environ["URL"])).enqueue("work.work", name)
""",
    "dramatiq": """
import os, dramatiq, work
from dramatiq.brokers.redis import RedisBroker
dramatiq.set_broker(RedisBroker(url=os.environ["URL"], middleware=[]))
send = dramatiq.actor(work.work).send
""",
}
CELERY = "celery -A shop worker -c 1"
RQ = "rq.cli worker"


class Machine:
    """One worker, its cache, and the guard."""

    def __init__(self, home: Path, admin: redis.Redis, password: str, stack: ExitStack) -> None:
        self.home = home
        self.admin = admin
        self.stack = stack
        self.password = password
        port = free_port()
        self.port = port
        # This port takes the place of the local address.
        admin.config_set("port", port)
        self.cache_url = f"redis://:{password}@127.0.0.1:{port}/0"
        url = f"redis://{QUEUE}:{password}@127.0.0.1:{port}/{QUEUE_DATABASE}"
        self.variables = {"URL": url, "RQ_REDIS_URL": url, "PYTHONPATH": str(home)}
        self.python = [sys.executable]
        self.now_s = 0.0
        (home / "work.py").write_text(WORK)

    def use_old_libraries(self) -> None:
        packages = install_old_libraries()
        self.variables["PYTHONPATH"] += f"{os.pathsep}{packages}"
        self.python = [OLD_PYTHON, "-S"]

    def start_worker(self, command: str, *, is_watched: bool = True) -> None:
        (self.home / "shop.py").write_text(SHOPS[command.split()[0].removesuffix(".cli")])
        argv = [*self.python, "-m", *command.split()]
        self.worker = subprocess.Popen(argv, cwd=self.home, env=self.variables, start_new_session=True)
        self.stack.callback(kill_group, self.worker)
        if is_watched:
            until_blocking(self._knows_queues, "the guard knows the worker's queues", 2 * WAIT_S)

    def _knows_queues(self) -> bool:
        """Look, while the clock stands still."""
        guard_workers(self.cache_url, self.list_pids(), self.home, self.now_s)
        worker = read_watch(self.home).workers["mail"]
        return worker.layout is not None and not worker.silent_looks

    def run_code(self, code: str) -> None:
        argv = [*self.python, "-c", f"from shop import *\n{code}"]
        subprocess.run(argv, cwd=self.home, env=self.variables, check=True, timeout=WAIT_S)

    def wait_for(self, file: str) -> None:
        until_blocking((self.home / file).exists, file)

    def wait_until_nobody_polls(self) -> None:
        def list_pollers() -> list[dict[str, str]]:
            return [c for c in self.admin.client_list() if c["cmd"] == "brpop" and int(c["idle"]) <= 10]

        until_blocking(list_pollers, "the worker no longer asks for tasks", equals=[])

    def look(self, minutes: int = 1) -> list[str]:
        """Run the guard, and return its log."""
        log = []
        for _ in range(minutes):
            self.now_s += 60
            log += guard_workers(self.cache_url, self.list_pids(), self.home, self.now_s)
        return log

    def survey(self) -> WorkerLook:
        with connect_blocking("127.0.0.1", self.port) as connection:
            connection.send_command("AUTH", self.password)
            programs = find_worker_programs(self.list_pids())
            return survey_workers(connection, programs, read_watch(self.home).layouts)["mail"]

    def list_pids(self) -> dict[str, list[int]]:
        children = psutil.Process(self.worker.pid).children(recursive=True)
        return {"mail": [self.worker.pid, *(child.pid for child in children)]}

    def configure_celery(self, settings: str) -> None:
        self.variables["CELERY_CONFIG_MODULE"] = "settings"
        (self.home / "settings.py").write_text(settings)

    def read_queues(self) -> QueuesReport:
        return codec.from_data(QueuesReport, json.loads((self.home / app_report.STALLS).read_text())["queues"])

    def read_stall(self) -> list[str] | None:
        stall: list[str] | None = json.loads((self.home / app_report.STALLS).read_text())["workers"].get("mail")
        return stall


def kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait(WAIT_S)


@contextmanager
def run_machine(tmp_path: Path) -> Iterator[Machine]:
    with room("fm-cache-") as home, run_cache_server(home) as server, ExitStack() as stack:
        admin = stack.enter_context(server.connect(QUEUE_DATABASE, NODE))
        yield Machine(tmp_path, admin, account_password(home, APP), stack)
        assert admin.acl_log() == []
