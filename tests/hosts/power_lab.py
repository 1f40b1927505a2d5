"""The shop on three hosts whose disks lose what was not flushed, with a worker and the cache."""

import http.client
import os
import subprocess
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from shutil import copytree
from uuid import UUID

import tomlkit

from bench.web.web_customers import Customers, Orders
from flightmode.errors import UnexpectedError
from flightmode.process.durable_write import write_file
from hosts.commands import HostsFailed
from hosts.installation import CHECKOUT
from hosts.machine import Machine
from tests.hosts.machines import NODES, Ran
from tests.hosts.shop_lab import PAGE, make_wheels_layer, types
from tests.hosts.shop_setup import retitle, visit
from tests.hosts.web_lab import ENTRIES, Shop, lab
from tests.wait import until_blocking

RECOVERS_S = 200.0
WORKER = """import os, socket, time
import psycopg, redis

name = socket.gethostname()
while True:
    try:
        queue = redis.from_url(os.environ["QUEUE_URL"], socket_timeout=5)
        with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as link:
            link.execute("CREATE TABLE IF NOT EXISTS mail (machine text, at timestamptz DEFAULT now())")
            while queue.rpush(name, "mail") and queue.lpop(name):
                link.execute("INSERT INTO mail VALUES (%s)", [name])
                time.sleep(0.3)
    except (psycopg.Error, redis.RedisError) as error:
        print(error, flush=True)
        time.sleep(1)
"""
"""Passes tasks through the queue into a table.  It reconnects, as Celery does."""


@contextmanager
def described_shop() -> Iterator[Shop]:
    """Boot the hosts, and write the project and the cluster's directory."""
    with lab(PAGE, NODES, make_wheels_layer(), (), 90 * 86400, syncs=True) as site:
        describe_shop(site)
        yield site


@contextmanager
def open_shop() -> Iterator[Shop]:
    """Yield a shop that serves."""
    with described_shop() as site:
        site.me.does("provision", within_s=900)
        site.me.does("deploy", commit_release(site, "Open"))
        site.me.does("entry", "--wait")
        until_recovered(site)
        yield site


def describe_shop(site: Shop) -> None:
    me, room = site.me, site.me.home.parent
    copytree(CHECKOUT / "client", room / "flightmode/client")
    copytree(CHECKOUT / "examples/shop", room / "shop")
    (room / "shop/mail.py").write_text(WORKER)
    types(site, "pip wheel --no-deps --wheel-dir shop/vendor flightmode/client")
    types(
        site,
        "flightmode init cluster --database ams=10.0.0.1 --database fra=10.0.0.2 "
        "--witness wit=10.0.0.3 --ssh-key ~/.ssh/id_ed25519",
    )
    site.describes()
    me.toml.write_text(me.toml.read_text() + tomlkit.dumps({"app": {"workers": {"mail": "python mail.py"}}}))
    write_file(me.home / "secrets/dns", site.knot.secret)
    write_file(me.home / "secrets/shop.env", "ALLOWED_HOSTS=shop.example.test\nSECRET_KEY=of-a-test\n")


def commit_release(site: Shop, title: str) -> str:
    """Commit the shop with this title, and return its directory."""
    retitle(site, title)
    git = "git init -q; git add .; git -c user.name=a -c user.email=a@example.test commit --allow-empty -qm a"
    subprocess.run(["sh", "-ec", git], cwd=(project := site.me.home.parent / "shop"), check=True)
    return str(project)


def until_serving(site: Shop) -> None:
    """Wait until the cluster is healthy and each entry has a fresh page.  A machine may still be drained."""
    site.me.until_whole(RECOVERS_S)
    until_blocking(
        lambda: [site.get(name, "/")[2] for name in ENTRIES],
        "the site is back",
        RECOVERS_S,
        holds=lambda pages: all("This is visit" in text and "stale" not in text for text in pages),
        not_yet=(OSError, http.client.HTTPException),
    )


def until_recovered(site: Shop, within_s: float = RECOVERS_S) -> None:
    """Wait until the cluster is healthy, and each machine's application and worker use the database and the cache."""
    site.me.until_whole(within_s)
    until_blocking(
        lambda: [site.get(name, "/")[2] for name in ENTRIES],
        "both applications have the database and the cache",
        within_s,
        holds=lambda pages: all(
            f"Served by {name}." in text and "This is visit" in text and "stale" not in text
            for name, text in zip(ENTRIES, pages, strict=True)
        ),
        not_yet=(OSError, http.client.HTTPException),
    )
    working = f"SELECT DISTINCT machine FROM mail WHERE at > to_timestamp({time.time()}) ORDER BY 1"
    until_blocking(
        lambda: site.sql(working, "shop"),
        "both workers work",
        within_s,
        equals=list(ENTRIES),
        not_yet=(HostsFailed, AssertionError),
    )


@contextmanager
def buying(site: Shop) -> Iterator[Customers]:
    """Let customers order during the block, and then find each acknowledged order in the database."""
    site.sql("DELETE FROM catalogue_order", "shop")
    with Customers(site.door, 6, pause_s=0.3, visit=visit) as customers:
        yield customers
    keys = site.sql("SELECT key FROM catalogue_order", "shop")
    orders = Orders.of(customers.requests, (UUID(key).int for key in keys))
    print(orders)
    assert orders.acknowledged > 0
    assert (orders.lost, orders.twice) == ([], [])


def cut_during(site: Shop, words: tuple[str, ...], has_reached: Callable[[Path], object]) -> Ran:
    """Type a command.  All hosts lose power as soon as one's files have reached that state, and boot again."""
    hosts = site.me.hosts
    with ThreadPoolExecutor(1) as thread:
        typed = thread.submit(site.me.types, *words, "--config", str(site.me.toml), within_s=900)
        while not any(has_reached(each.root) for each in hosts.machines.values()):
            assert not typed.done(), f"it ended before the cut: {typed.result().out}"
            time.sleep(0.02)
        for each in hosts.machines.values():
            # Another program's flush saves the names of new files, but not their content.
            write_file(each.root / "var/tmp/neighbour", "flushed")
        hosts.cut_power()
        hosts.boot()
        ran = typed.result()
    assert UnexpectedError.code not in ran.out, ran.out
    return ran


def cut_after(site: Shop, *words: str) -> None:
    """Type a command.  All hosts lose power when it has succeeded, and must still have all that was installed."""
    hosts = site.me.hosts
    site.me.does(*words, within_s=900)
    before = {name: list_installed(each) for name, each in hosts.machines.items()}
    hosts.cut_power()
    changed = {name: sorted(list_installed(each) ^ before[name]) for name, each in hosts.machines.items()}
    hosts.boot()
    assert not any(changed.values()), changed


def list_installed(machine: Machine) -> set[tuple[str, int, str]]:
    """Return each file's path, mode, and target, checksum or size.  Reading them all would delay the cut."""
    found = set()
    for top in ("etc", "opt", "usr", "var/lib/dpkg"):
        for directory, folders, files in os.walk(machine.written / top):
            for path in (f"{directory}/{name}" for name in (*folders, *files) if not name.endswith(".log")):
                status = os.lstat(path)
                content = os.readlink(path) if os.path.islink(path) else str(status.st_size)
                if top == "etc" and not os.path.islink(path) and os.path.isfile(path):
                    content = str(zlib.crc32(Path(path).read_bytes()))
                found.add((path, status.st_mode, content))
    return found
