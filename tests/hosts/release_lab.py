"""A small site on hosts whose releases can be broken in chosen ways, and its customers."""

import http.client
import itertools
import json
import re
import secrets
import shutil
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import tomlkit

from bench.harness.ports import free_port
from flightmode.model.app.app_paths import CURRENT, HOME
from flightmode.model.app.releases import ORDERS_PATH, PATH, OrderOutcome, ReleasesOverview, ReleasesRecord
from flightmode.parts.app.deploy.orders.client import find_outcome
from flightmode.pki import CertificateAuthority, write_private
from flightmode.store import codec
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage
from tests.hosts.machines import Founder, Ran
from tests.hosts.principals import unpack_deputy
from tests.hosts.shop_lab import make_wheels_layer
from tests.integration.object_storage import ObjectStorage
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

DOMAIN = "shop.example.test"
APPS = ("fra", "web")
"""A database node, and a machine that has only the application."""
WORKERS = ("mail", "reports")
PATIENCE_S = 180.0

SITE = f"""import os, time, psycopg
from release import COLUMN, NAME, BREAKS

def application(environ, start_response):
    path, status = environ["PATH_INFO"], "200 OK"
    is_late = os.path.exists("{HOME}/later")
    if path == "/products":
        if BREAKS == "at once" or (BREAKS == "later" and is_late):
            raise RuntimeError("this release is broken")
        if BREAKS == "speed":
            time.sleep(0.9)
        with psycopg.connect(os.environ["DATABASE_URL"]) as database:
            database.execute(f"SELECT {{COLUMN}} FROM products")
    if path == "/enqueue":
        from tasks import work
        work.apply_async(["receipt"], queue="mail")
    if path == "/never-worked" or (path == "/pay" and os.path.exists("{HOME}/provider-is-down")):
        status = "500 Internal Server Error"
    start_response(status, [])
    return [NAME.encode()]
"""
MIGRATE = """import os, psycopg
from release import MIGRATION

with psycopg.connect(os.environ["DATABASE_URL"]) as database:
    database.execute("CREATE TABLE IF NOT EXISTS products AS SELECT 1 AS id, 2 AS price")
    database.execute(MIGRATION)
"""
JOB = f"""import os, redis
from release import NAME

redis.from_url(os.environ["CACHE_URL"]).incr("ticks")
with open("{HOME}/job.log", "a") as log:
    print(NAME, file=log)
"""
TASKS = f"""import os, time, celery
from release import BREAKS

app = celery.Celery("tasks", broker=os.environ["QUEUE_URL"])

@app.task
def work(name):
    if BREAKS == "tasks":
        raise RuntimeError("each task fails")
    open(f"{HOME}/{{name}}.begun", "w").close()
    while name == "long" and not os.path.exists("{HOME}/long-may-end"):
        time.sleep(0.2)
    open(f"{HOME}/{{name}}.done", "w").close()
"""
CELERY = 'exec celery -A tasks worker -c 1 -Q "$1" -n "$1@%h" --without-mingle --without-gossip'
_BUTTON = re.compile(r"""data-post="releases/orders"[^>]* data-body='([^']*)'>([^<]*)<""")
_PAGES = ("/products", "/products", "/products", "/about", "/pay", "/pay")


@dataclass(frozen=True, slots=True)
class Visit:
    at_s: float
    status: int
    """0 without an answer."""
    release: str


@dataclass
class ReleaseLab:
    """The founder, the project and the entries."""

    me: Founder
    seller: CertificateAuthority = field(default_factory=lambda: CertificateAuthority.create("seller"))
    visits: list[Visit] = field(default_factory=list)
    column: str = "price"
    imports_tasks: bool = False
    """Whether the web server loads Celery when it starts.  Only then can the release check list the tasks."""
    alerts_port: int = field(default_factory=free_port)
    alerts: list[str] = field(default_factory=list)
    deputy: Path = field(init=False)
    """The `pair` of the deputy's certificate."""

    @property
    def project(self) -> Path:
        return self.me.hosts.scratch_dir / "project"

    @contextmanager
    def outside_services(self) -> Iterator[ObjectStorage]:
        """Run the backups' storage, and the receiver of the alerts."""
        alerts = self.alerts

        class Receiver(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                alerts.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
                self.send_response(200)
                self.end_headers()

        with (
            ObjectStorage(self.me.hosts.entrance, STORAGE) as storage,
            ThreadingHTTPServer((self.me.hosts.entrance, self.alerts_port), Receiver) as receiver,
        ):
            knows_storage(self.me, storage)
            threading.Thread(target=receiver.serve_forever).start()
            try:
                yield storage
            finally:
                receiver.shutdown()

    def describe(self, me: Founder, storage: ObjectStorage) -> None:
        """Write the directory of a cluster with all parts on, with that founder's version of `init`."""
        for name in APPS:
            shutil.copytree(
                make_wheels_layer(more=("celery", "packaging")), me.hosts.machines[name].root, dirs_exist_ok=True
            )
        me.begins()
        backs_up(me, storage)
        settings = {
            "entry": {
                "domains": [DOMAIN],
                "machines": list(APPS),
                "certificate": "own",
                "trusted_proxies": [f"{me.hosts.entrance}/32"],
            },
            "databases": {"app": {}},
            "app": {
                "command": "gunicorn shop:application --bind 127.0.0.1:$PORT --workers 1 --threads 20",
                "migrate": "python migrate.py",
                "static": {"/static/": "static"},
                "workers": {name: f"cat release.py >> {HOME}/{name}.log; exec sh worker.sh {name}" for name in WORKERS},
            },
            "jobs": {"tick": {"schedule": "* * * * *", "command": "python job.py"}},
            "cache": {"memory_mb": 64},
        }
        me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(settings)}")
        pair = self.seller.issue_peer("shop", (DOMAIN,))
        write_private(me.home / "secrets" / "entry-certificate", pair.certificate + pair.key)
        write_private(me.home / "secrets" / "entry-ca", self.seller.pem)
        address = f"json://{me.hosts.entrance}:{self.alerts_port}"
        me.does("people", "add", "owner", "--address", address)
        added = me.asks("people", "add", "deputy", "--address", f"{address}/deputy")
        assert added is not None
        self.deputy = unpack_deputy(me, added["deputy"]["password"]) / "client"

    def commit(self, name: str, *, breaks: str = "never", migration: str = "SELECT 1", celery: bool = False) -> None:
        """Without `celery` the workers only sleep, so that a deploy is quick."""
        release = f"NAME = {name!r}\nBREAKS = {breaks!r}\nCOLUMN = {self.column!r}\nMIGRATION = {migration!r}\n"
        site = f"import tasks\n{SITE}" if self.imports_tasks else SITE
        files = {"shop.py": site, "migrate.py": MIGRATE, "release.py": release, f"static/{name}.css": name}
        files |= {"job.py": JOB, "tasks.py": TASKS, "worker.sh": CELERY if celery else "exec sleep infinity"}
        commit(self.project, {"requirements.txt": "gunicorn\npsycopg[binary]\ncelery\npackaging\nredis\n", **files})

    def deploy(self, name: str, me: Founder | None = None, **release: Any) -> Ran:
        self.commit(name, **release)
        return (me or self.me).does("deploy", str(self.project))

    def list_running(self, machines: tuple[str, ...] = APPS) -> set[str]:
        """Return the names of the releases that the machines' links point to."""
        names = set()
        for machine in machines:
            root = self.me.hosts.machines[machine].root
            target = (root / CURRENT[1:]).readlink()
            names.add((root / str(target)[1:] / "release.py").read_text().split("'")[1])
        return names

    def set_flag(self, flag: str, *, is_set: bool) -> None:
        for machine in APPS:
            self.me.hosts.ssh(machine, f"{'touch' if is_set else 'rm -f'} {HOME}/{flag}")

    def has_file(self, machine: str, name: str) -> bool:
        """Whether the application's home has that file."""
        return (self.me.hosts.machines[machine].root / HOME[1:] / name).exists()

    def read_pids(self, unit: str) -> set[tuple[str, str]]:
        """Return each machine with the main process of its unit."""
        return {(name, self.me.hosts.ssh(name, f"systemctl show --property=MainPID --value {unit}")) for name in APPS}

    def ask_api(
        self, node: str, path: str, body: Mapping[str, Any] | bytes | None = None, *, pair: Path
    ) -> tuple[int, bytes]:
        """Call a node's API with the certificate and the key that begin with `pair`."""
        context = ssl.create_default_context(cafile=self.me.home / "operator" / "ca.crt")
        context.load_cert_chain(f"{pair}.crt", f"{pair}.key")
        address = self.me.hosts.machines[node].address
        with closing(http.client.HTTPSConnection(address, 8008, context=context, timeout=10)) as link:
            if isinstance(body, bytes):
                link.request("POST", path, body, {"Content-Type": "application/octet-stream"})
            elif body is None:
                link.request("GET", path)
            else:
                link.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            answer = link.getresponse()
            return answer.status, answer.read()

    def read_record(self, node: str = "ams") -> ReleasesRecord:
        """Ask again after a 503: on a busy machine, etcd can miss the API's deadline."""
        pair = self.me.home / "operator" / "client"
        _, body = until_blocking(
            lambda: self.ask_api(node, PATH, pair=pair), "etcd answers", holds=lambda answer: answer[0] != 503
        )
        return codec.load(ReleasesOverview, body).record

    def read_deputy_buttons(self) -> dict[str, dict[str, Any]]:
        """Return the order of each button on the deputy's page, by its label."""
        status, page = self.ask_api("ams", "/dashboard/now", pair=self.deputy)
        assert status == 200
        return {label: json.loads(order) for order, label in _BUTTON.findall(json.loads(page)["parts"]["releases"])}

    def press_as_deputy(self, label: str) -> OrderOutcome:
        """Send what the page's script sends for that button, and wait for the outcome."""
        buttons = until_blocking(self.read_deputy_buttons, f"the page offers {label}", holds=lambda seen: label in seen)
        order = {**buttons[label], "id": secrets.token_hex(16)}
        status, answer = self.ask_api("ams", ORDERS_PATH, order, pair=self.deputy)
        assert status == 202, answer
        return until_blocking(lambda: find_outcome(self.read_record(), order["id"]), "the order has ended", PATIENCE_S)

    def until_settled(self, name: str, node: str = "ams") -> None:
        """Wait until all machines run that release, and no order and no drain is left."""

        def is_settled() -> bool:
            record = self.read_record(node)
            is_idle = record.order is None and record.deploys is not None and not record.deploys.drains
            return is_idle and self.list_running() == {name}

        until_blocking(is_settled, f"{name} runs everywhere", PATIENCE_S, not_yet=(OSError,))

    def visit(self, machine: str, path: str, client: int) -> Visit:
        context = ssl.create_default_context(cadata=self.seller.pem.decode())
        began_s = time.monotonic()
        try:
            plain = socket.create_connection((self.me.hosts.machines[machine].address, 443), timeout=2)
            with closing(http.client.HTTPConnection(DOMAIN)) as link:
                link.sock = context.wrap_socket(plain, server_hostname=DOMAIN)
                link.sock.settimeout(40)
                link.request("GET", path, headers={"X-Forwarded-For": f"198.18.0.{client}"})
                answer = link.getresponse()
                return Visit(began_s, answer.status, answer.read().decode())
        except OSError, http.client.HTTPException:
            return Visit(began_s, 0, "")

    def list_failures(self, since_s: float) -> list[Visit]:
        visits = [visit for visit in self.visits if visit.at_s >= since_s]
        assert visits
        return [visit for visit in visits if visit.status != 200]

    def until_calm(self) -> None:
        """Wait for a minute without errors, because a release is not blamed for a page that failed before it."""
        until_blocking(lambda: not self.list_failures(time.monotonic() - 65), "a minute without errors", PATIENCE_S)

    @contextmanager
    def customers(self, pages: tuple[str, ...] = _PAGES) -> Iterator[None]:
        """At each entry, 40 customers make up to five requests a second, and a bot asks for a broken page."""
        stop = threading.Event()

        def keep_visiting(machine: str) -> None:
            for number in itertools.count():
                if stop.wait(0.15):
                    return
                self.visits.append(self.visit(machine, pages[number % len(pages)], 1 + number % 41))
                if number % 2:
                    self.visit(machine, "/never-worked", 250)

        threads = [threading.Thread(target=keep_visiting, args=(machine,)) for machine in APPS]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()


@contextmanager
def visiting_in_turn(pause_s: float, visit: Callable[[int, str], None]) -> Iterator[None]:
    """During the block, a customer calls `visit` with a serial number and each machine in turn."""
    stop = threading.Event()

    def keep_visiting() -> None:
        for number, machine in enumerate(itertools.cycle(APPS)):
            if stop.wait(pause_s):
                return
            visit(number, machine)

    customer = threading.Thread(target=keep_visiting)
    customer.start()
    try:
        yield
    finally:
        stop.set()
        customer.join()


@contextmanager
def pages_stay_fast(lab: ReleaseLab) -> Iterator[None]:
    in_time: list[bool] = []

    def time_page(_: int, machine: str) -> None:
        visit = lab.visit(machine, "/", 1)
        in_time.append(visit.status == 200 and time.monotonic() - visit.at_s <= 2)

    with visiting_in_turn(0.25, time_page):
        yield
    print(f"{sum(in_time)} of {len(in_time)} pages finished within 2 s")
    assert sum(in_time) >= 0.99 * len(in_time) > 0
