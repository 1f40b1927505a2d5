"""Each principal reaches what reference/security.md says, and a cluster with all parts on is upgraded.

Both clusters have backups, an application with a job and an entry on the database nodes, the cache, and a
deputy.  Clients write through the proxy of a node.  The new cluster also renews its secrets.
The upgraded one has a worker, scheduled drills and a staging site as well.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
import pytest
import tomlkit

from bench.harness.ports import free_port
from bench.web import web_site
from bench.web.web_site import DOMAIN
from flightmode.model.app.app_paths import worker_unit
from flightmode.model.web.staging_site import SECRET, authorization_header
from flightmode.pki import write_private
from hosts.prebuilt import copy_new_release, reuse_old_release
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage, stored
from tests.hosts.cache_load import use_cache
from tests.hosts.machines import MACHINES, Founder, missing
from tests.hosts.principals import check_order_key, check_sandboxes, read_table, try_cells
from tests.hosts.proxy_files import check_host_files
from tests.hosts.released import environment_of
from tests.hosts.secrets_renewal import Stolen, check_old_secrets, renew_secrets
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.upgrade_setup import PAUSE_S, under_load
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, TTL_S, Shop, lab
from tests.integration.object_storage import ObjectStorage
from tests.tiers.release import LAST_RELEASE
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.long,
    pytest.mark.timeout(4200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PROJECT = {
    "requirements.txt": "",
    "health": "well",
    "job.py": "import os, socket, urllib.parse\n"
    "url = urllib.parse.urlsplit(os.environ['CACHE_URL'])\n"
    "socket.create_connection((url.hostname, url.port)).close()\n",
}
SETTINGS = {
    "databases": {"ledger": {"owner": "app"}},
    "app": {"command": "python -m http.server --bind 127.0.0.1 $PORT", "database": "ledger"},
    "jobs": {"tick": {"schedule": "* * * * *", "command": "python job.py"}},
    "cache": {"memory_mb": 64},
}
STAGING_DOMAIN = DOMAIN.replace("shop", "staging")
ALERTS_PORT = free_port()


class AlertSink(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        print(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(200)
        self.end_headers()


@contextmanager
def boot_lab() -> Iterator[tuple[Shop, ObjectStorage]]:
    with (
        lab(web_site.PAGE, MACHINES, make_wheels_layer(), (), 90 * 86400) as site,
        ObjectStorage(site.me.hosts.entrance, STORAGE) as storage,
        ThreadingHTTPServer((site.me.hosts.entrance, ALERTS_PORT), AlertSink) as sink,
    ):
        knows_storage(site.me, storage)
        threading.Thread(target=sink.serve_forever).start()
        try:
            yield site, storage
        finally:
            sink.shutdown()


def describe_cluster(site: Shop, me: Founder, storage: ObjectStorage) -> str:
    """Write flightmode.toml with the release of `me`.  Returns the deputy's password."""
    me.begins()
    backs_up(me, storage)
    dns = {**site.knot.settings, "zones": [site.knot.zone], "ttl_s": TTL_S}
    entry = {"domains": [DOMAIN], "machines": list(ENTRIES), "dns": dns}
    settings = {**SETTINGS, "entry": {**entry, "acme_directory": site.pebble.directory}}
    me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(settings)}")
    write_private(me.home / "secrets/dns", site.knot.secret)
    write_private(me.home / "secrets/entry-ca", site.pebble.roots)
    address = f"json://{me.hosts.entrance}:{ALERTS_PORT}"
    me.does("people", "add", "owner", "--address", address)
    said = me.asks("people", "add", "deputy", "--address", f"{address}/deputy")
    assert said is not None
    return str(said["deputy"]["password"])


def open_shop(me: Founder) -> None:
    me.does("provision", within_s=900.0)
    project = me.home.parent / "project"
    commit(project, PROJECT)
    me.does("deploy", str(project))
    me.does("entry", "--wait")
    me.does("backup", "now")


def check_parts(site: Shop) -> None:
    """The site, the cache, the job, the record, the backups and the witness's copy of the WAL work."""
    me, since = site.me, datetime.now(UTC).timestamp()
    me.until_whole(GENEROUS_S)
    for name in ENTRIES:
        until_blocking(lambda n=name: site.get(n, "/health")[::2], "the site", equals=(200, "well"))
    me.until(lambda status: (status.get("witness_wal") or {}).get("lag_bytes") == 0, "the witness's WAL", GENEROUS_S)
    me.does("backup", "now")
    me.does("backup", "rehearse")
    runs = f"SELECT count(*) FROM flightmode.runs WHERE exit_status = 0 AND began > {since}"
    until_blocking(lambda: site.sql(runs, "flightmode_jobs") != ["0"], "the job reaches the cache", GENEROUS_S)
    me.does("incident")
    for name in ENTRIES:
        console = 'psql "host=/run/flightmode/console port=6432 user=root dbname=flightmode"'
        assert "flightmode_jobs" in me.hosts.ssh(name, f"{console} -c 'SHOW POOLS'")


def check_principals(me: Founder, password: str) -> None:
    table = read_table()
    with me.tunnel("ams") as conninfo:
        assert try_cells(me, conninfo, password) == table
    check_sandboxes(me)
    check_order_key(me)


async def renew_under_load(me: Founder) -> None:
    stolen: list[Stolen] = []
    with me.tunnel("ams") as conninfo, use_cache(me, "fra") as errors:
        found = await under_load(conninfo, "secrets renew", lambda: stolen.append(renew_secrets(me)))
    with use_cache(me, "fra") as later_errors:
        await asyncio.to_thread(check_old_secrets, me, *stolen)
    found.undisturbed(PAUSE_S)
    assert errors + later_errors == []


async def test_in_a_new_cluster() -> None:
    with boot_lab() as (site, storage):
        password = describe_cluster(site, site.me, storage)
        open_shop(site.me)
        check_parts(site)
        check_principals(site.me, password)
        await renew_under_load(site.me)
        check_parts(site)
        check_host_files(site.me, "ams")


async def upgrade_under_load(me: Founder) -> None:
    """Afterwards a table is restored from a moment before."""
    copy_new_release(me.hosts)
    with me.tunnel("ams") as conninfo:
        with psycopg.connect(conninfo, autocommit=True) as client:
            client.execute("CREATE TABLE orders AS SELECT generate_series(1, 100) AS id")
            moment = datetime.now(UTC)
            stored(me, moment.timestamp())
            client.execute("DROP TABLE orders")
        found = await under_load(conninfo, "upgrade", lambda: me.does("upgrade", within_s=1500.0))
        found.undisturbed(PAUSE_S)
        assert "nothing to do" in me.does("upgrade").out
        restore = f"flightmode restore --at {moment.isoformat()} --table orders --database ledger"
        print(me.hosts.ssh(me.primary, restore, within_s=300.0))
        with psycopg.connect(conninfo) as client:
            assert client.execute("SELECT count(*) FROM orders").fetchone() == (100,)


def describe_other_parts(me: Founder) -> None:
    """The drills are due only after the story."""
    me.sets("drills", f'schedule = "0 4 * * {datetime.now(UTC) + timedelta(days=3):%w}"\n')
    tables = {"app": {"workers": {"mail": "sleep infinity"}, "staging": {"domain": STAGING_DOMAIN}}}
    me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(tables)}")


def open_staging_site(me: Founder) -> None:
    (scrub := me.home / "scrub.sql").write_text("-- keep: ledger.*.*\nCREATE TABLE scrubbed ();\n")
    me.does("staging", "up", "--on", "fra", "--scrub", str(scrub), "--database", "ledger")
    me.does("deploy", "--staging", str(me.home.parent / "project"))


def check_other_parts(site: Shop) -> None:
    me = site.me
    password = (me.home / "secrets" / SECRET).read_text().strip()
    login = {"Host": STAGING_DOMAIN, "Authorization": authorization_header(password)}
    for name in ENTRIES:
        me.hosts.ssh(name, f"systemctl is-active {worker_unit('mail')}")
        until_blocking(lambda n=name: site.get(n, "/health", **login)[::2], "the staging site", equals=(200, "well"))
    assert "fra" in me.does("staging", "list").out


async def test_an_upgrade_with_all_parts_on() -> None:
    with boot_lab() as (site, storage):
        then = replace(site.me, environment=environment_of(LAST_RELEASE))
        describe_cluster(site, then, storage)
        describe_other_parts(then)
        with reuse_old_release(then.hosts, LAST_RELEASE):
            open_shop(then)
        open_staging_site(then)
        await upgrade_under_load(site.me)
        check_parts(site)
        check_other_parts(site)
        commit(project := site.me.home.parent / "project", {"news": "upgraded"})
        site.me.does("deploy", str(project))
        assert {site.get(name, "/news")[2] for name in ENTRIES} == {"upgraded"}
