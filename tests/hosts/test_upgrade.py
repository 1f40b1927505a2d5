"""Upgrades from each released commit to this checkout, while clients write through the proxy."""

import asyncio
import hashlib
import http.client
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime

import psycopg
import pytest
import tomlkit
from cryptography import x509

from chaos.storage import BUCKET
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import app_certificates, expiry_wall_s, write_private
from flightmode.pki.passwords import generate_secret
from flightmode.postgres.proxy_library.cache_dir import ROOTS_CACHE
from flightmode.postgres.replication_origin_limit import ORIGINS
from flightmode.provision.packages.proxy_library_steps import BUILD_LIBRARY, BUILDER, pack_builder
from flightmode.provision.release.install import LOCK
from hosts.prebuilt import copy_new_release, reuse_old_release
from tests.hosts.all_is_lost_setup import STORAGE, knows_storage, stored
from tests.hosts.machines import APP, MACHINES, Founder, acknowledged, founder, missing, told, writing
from tests.hosts.released import UPGRADED_FROM, environment_of
from tests.hosts.upgrade_setup import PAUSE_S, under_load
from tests.integration.object_storage import SECRETS, ObjectStorage
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]
FIRST, SECOND = "eba9a44", "67b7881a"
"""The `upgrade` of SECOND leaves the proxy of FIRST running."""
WITHOUT_LIBRARY = "49d32193"
"""The last release whose proxy loads no library into PostgreSQL."""
WITH_SHORT_CERTIFICATES = (FIRST, SECOND, "e7cd0cbe", WITHOUT_LIBRARY)
WITH_UNSAFE_DEFAULTS = "ce759504"
"""The last release in which a short flightmode.toml means an open API, and commits on one disk."""
LATE = "web2"
LIBRARY = "/usr/lib/postgresql/15/lib/plugins/flightmode_1.so"
NODE = {"agent", "api", "steward"}
PROGRAMS = {"ams": {*NODE, "fence"}, "fra": {*NODE, "fence"}, "wit": NODE, APP: {"proxy"}}
MAPPED = r"""
for pid in $(grep -l ' /opt/flightmode/' /proc/[0-9]*/maps 2>/dev/null | cut -d/ -f3); do
    homes=$(grep -oE ' /opt/flightmode/[^/]+' /proc/$pid/maps | cut -d/ -f4 | sort -u | paste -sd+)
    echo "$homes $(tr '\0' ' ' < /proc/$pid/cmdline)"
done
"""
"""Prints the release whose files each process has mapped.  The product uses another method."""


def releases_on(me: Founder, name: str) -> set[tuple[str, str]]:
    """Each program that runs on a machine, with its release."""
    lines = me.hosts.ssh(name, MAPPED).splitlines()
    found = ((re.search(r"\b(agent|api|steward|fence|proxy)\b", line), line) for line in lines)
    return {(program[1], line.split()[0]) for program, line in found if program}


def installed_on(me: Founder, name: str) -> str:
    return me.hosts.ssh(name, "basename $(readlink /opt/flightmode/current)").strip()


def not_current(me: Founder) -> set[tuple[str, str, str]]:
    """The processes that `status` does not call current."""
    processes = (me.status() or {})["processes"]
    return {(p["machine"], p["name"], p["state"]) for p in processes if p["state"] != "current"}


def list_short_certificates(me: Founder) -> set[str]:
    """The certificates that end before the CA: the operator's, those on the machines, and those that the APIs show."""
    found = {"operator": (me.home / "operator" / "client.crt").read_text()}
    for name in MACHINES:
        for path in me.hosts.ssh(name, "find /etc/flightmode* -name node.crt -o -name client.crt").split():
            found[f"{name}:{path}"] = me.hosts.ssh(name, f"cat {path}")
    for name, node in load_cluster_dir(me.toml).contacts.items():
        found[f"{name}:API"] = ssl.get_server_certificate((node.host, node.port), timeout=30)
    ends = {where: x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc for where, pem in found.items()}
    return {where for where, end in ends.items() if end.timestamp() < expiry_wall_s(me.home / "ca" / "ca.crt")}


def everything_runs_the_new_release(me: Founder, old: str) -> None:
    new = installed_on(me, APP)
    assert new != old
    running = {name: releases_on(me, name) for name in MACHINES}
    assert running == {name: {(each, new) for each in PROGRAMS[name]} for name in MACHINES}
    until_blocking(lambda: not_current(me), "every process is current", equals=set())
    assert not app_certificates.has_etcd_access(me.home, APP)
    assert me.hosts.ssh("wit", "ls /etc/flightmode/secrets").split() == ["heartbeat"]
    assert list_short_certificates(me) == set()
    for name in MACHINES:
        assert me.hosts.ssh(name, "find /etc/flightmode* -name ca.key").split() == []


def read_origins(me: Founder, database: str) -> set[str]:
    """Return each server's number of origins, the number of their functions in a database, and its room for origins."""
    query = (
        "SELECT (SELECT count(*) FROM pg_replication_origin), count(*), current_setting('max_replication_slots') "
        "FROM pg_proc WHERE prosecdef AND starts_with(proname, 'flightmode_') "
        "AND pronamespace = 'pg_catalog'::regnamespace"
    )
    psql = f'runuser -u postgres -- psql -h /run/flightmode/postgres -XqAt {database} -c "{query}"'
    return {me.hosts.ssh(name, f"cd / && {psql}").strip() for name in ("ams", "fra")}


def the_origins_are_removed(me: Founder) -> None:
    """The room stays, because a server may still replay WAL that mentions them."""
    until_blocking(
        lambda: read_origins(me, "ledger") | read_origins(me, "postgres") | read_origins(me, "template1"),
        "the origins and their functions are gone",
        300.0,
        equals={f"0|0|{ORIGINS + 10}"},
    )


def the_older_proxy_keeps_its_origins(me: Founder) -> None:
    """A database that is created now gets the functions too."""
    me.hosts.ssh(me.primary, "cd / && runuser -u postgres -- createdb -h /run/flightmode/postgres meanwhile")
    listing = "cd / && runuser -u postgres -- psql -h /run/flightmode/postgres -XqAtl"
    until_blocking(
        lambda: all("meanwhile" in me.hosts.ssh(name, listing) for name in ("ams", "fra")), "both have the database"
    )
    until_blocking(
        lambda: read_origins(me, "late") | read_origins(me, "meanwhile"),
        "the origins and their functions exist",
        equals={f"{ORIGINS}|6|{ORIGINS + 10}"},
    )


@contextmanager
def cluster_of(commit: str, *more_apps: str, edit: Callable[[Founder], None] = lambda _: None) -> Iterator[Founder]:
    """Provision a cluster with that release, and yield an operator who uses the checkout."""
    environment = environment_of(commit)
    with founder(more=more_apps, release=False) as me:
        then = replace(me, environment=environment)
        then.begins()
        for name in more_apps:
            table = f'[provision.apps.{name}]\nhost = "{me.hosts.machines[name].address}"'
            me.toml.write_text(f"{me.toml.read_text()}\n{table}\n")
        edit(me)
        with reuse_old_release(me.hosts, commit):
            then.does("provision")
        me.make_database()
        secrets = me.hosts.ssh("wit", "ls /etc/flightmode/secrets")
        assert ("replication" in secrets) == (commit in (FIRST, SECOND))
        yield me


def a_new_proxy_that_dies_takes_nobody_along(me: Founder, conninfo: str) -> None:
    """Kill a new proxy while it takes over.

    Clients that it has not taken yet must stay with the old proxy, which listens again.
    """

    def main() -> str:
        return me.hosts.ssh(APP, "systemctl show -p MainPID --value flightmode-proxy").strip()

    def until_main_is(holds: Callable[[str], bool], what: str) -> str:
        until_s = time.monotonic() + 30
        while not holds(now := main()):
            assert time.monotonic() < until_s, f"{what}: {now}"
            time.sleep(0.1)
        return now

    old = main()
    with psycopg.connect(conninfo) as client:
        client.execute("CREATE TEMP TABLE mine (id int)")
        me.hosts.ssh(APP, "systemctl kill --kill-whom=main --signal=USR2 flightmode-proxy")
        new = until_main_is(lambda pid: pid not in ("0", old), "a new proxy takes over")
        me.hosts.ssh(APP, f"kill -9 {new}")
        assert until_main_is(lambda pid: pid == old, "the old one is the service again") == old
        with psycopg.connect(conninfo) as another:
            another.execute("SELECT 1")
        assert client.execute("SELECT count(*) FROM mine").fetchone() == (0,)
        third = until_main_is(lambda pid: pid not in ("0", old), "the next one takes over")
        assert client.execute("SELECT count(*) FROM mine").fetchone() == (0,)
    me.hosts.ssh(APP, f"kill -9 {old} {third}")
    until_main_is(lambda pid: pid not in ("0", old, third), "systemd starts another")
    with psycopg.connect(conninfo) as client:
        client.execute("SELECT 1")


def has_current_builder(me: Founder, name: str) -> bool:
    """Return whether the node has the checkout's builder of the proxy's library, as a recent release may."""
    checksum = me.hosts.ssh(name, f"[ ! -e {BUILDER} ] || sha256sum {BUILDER}")
    return checksum.startswith(hashlib.sha256(pack_builder()).hexdigest())


def upgrades(me: Founder, commit: str) -> None:
    """Check the plan, upgrade, and check that every process runs the new release."""
    old, primary = installed_on(me, APP), me.primary
    standby = "fra" if primary == "ams" else "ams"
    plan = re.findall(r"^ +\d+\. (\w+): (.*)", me.does("upgrade", "--plan").out, re.MULTILINE)
    builds = [(name, BUILD_LIBRARY) for name in (standby, primary) if not has_current_builder(me, name)]
    assert plan[: len(builds)] == builds
    del plan[: len(builds)]
    assert list(dict.fromkeys(name for name, _ in plan)) == ["wit", standby, primary, APP]
    assert next(step for name, step in plan if name == primary) == "switch over to a standby"
    short = {"operator", *MACHINES} if commit in WITH_SHORT_CERTIFICATES else set()
    assert {each.partition(":")[0] for each in list_short_certificates(me)} == short
    assert {name for name, step in plan if step.startswith("get certificates")} == short - {"operator"}
    assert "all machines have" in me.does("upgrade", within_s=900.0).out
    assert me.primary == standby
    everything_runs_the_new_release(me, old)
    assert "nothing to do" in me.does("upgrade").out


def a_plan_for_the_application_has_no_switchover(me: Founder) -> None:
    me.hosts.ssh(APP, "chmod 711 /etc/flightmode")
    plan = me.does("upgrade", "--plan").out
    assert "1. web: set up the directory /etc/flightmode\n1 thing to do\n" in plan
    assert "switch" not in plan


def begins_backups(me: Founder, storage: ObjectStorage) -> None:
    """Configure backups and make one.  The first release's proxy can't start with `[backup]`."""
    knows_storage(me, storage)
    for name, words in SECRETS.items():
        write_private(me.home / "secrets" / name, words)
    place = f'kind = "s3"\nbucket = "{BUCKET}"\nendpoint = "{STORAGE}:{storage.port}"\n'
    me.sets("backup", f"{place}archive_every_s = 10\n")
    me.does("provision")
    me.does("backup", "now")


def restores_a_table(me: Founder, conninfo: str) -> None:
    with psycopg.connect(conninfo, autocommit=True) as client:
        client.execute("CREATE TABLE orders AS SELECT generate_series(1, 100) AS id")
        moment = datetime.now(UTC)
        stored(me, moment.timestamp())
        client.execute("DROP TABLE orders")
        restore = f"flightmode restore --at {moment.isoformat()} --table orders"
        print(me.hosts.ssh(me.primary, restore, within_s=300.0))
        assert client.execute("SELECT count(*) FROM orders").fetchone() == (100,)


@pytest.mark.parametrize("commit", UPGRADED_FROM)
async def test_an_upgrade_disconnects_nobody(commit: str) -> None:
    """Afterwards the cluster has the new features."""
    with (
        cluster_of(commit) as me,
        me.tunnel() as conninfo,
        ObjectStorage(me.hosts.entrance, STORAGE) as storage,
    ):
        # pip does the same beside every old release, so only one case lets it work under load.
        if commit != WITHOUT_LIBRARY:
            copy_new_release(me.hosts)

        def change() -> None:
            upgrades(me, commit)
            a_plan_for_the_application_has_no_switchover(me)
            begins_backups(me, storage)

        found = await under_load(conninfo, f"from {commit}", change)
        restores_a_table(me, conninfo)
        me.does("passwords", "renew")
        print(me.hosts.ssh("wit", "flightmode check"))
        assert "rewind" not in me.hosts.ssh("wit", "ls /etc/flightmode/secrets")
        a_new_proxy_that_dies_takes_nobody_along(me, conninfo)
        found.undisturbed(PAUSE_S)
        the_origins_are_removed(me)
        assert me.session_has_library(conninfo)


def shortens_the_file(me: Founder) -> None:
    """Leave the directory as the first releases made it: with a token, and without the newer keys."""
    document = tomlkit.parse(me.toml.read_text())
    for table in ("api", "alerts", "witness", "postgres"):
        del document[table]
    me.toml.write_text(tomlkit.dumps(document))
    write_private(me.home / "secrets" / "api-token", f"{generate_secret()}\n")


def ask_without_certificate(me: Founder, path: str, *, with_token: bool = False) -> set[int]:
    """Return the HTTP statuses of both database nodes."""
    token = (me.home / "secrets" / "api-token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}"} if with_token else {}
    tls = ssl.create_default_context(cafile=me.home / "ca" / "ca.crt")
    statuses = set()
    for name in ("ams", "fra"):
        node = load_cluster_dir(me.toml).contacts[name]
        with closing(http.client.HTTPSConnection(node.host, node.port, timeout=30, context=tls)) as api:
            api.request("GET", path, headers=headers)
            statuses.add(api.getresponse().status)
    return statuses


def the_api_is_closed(me: Founder) -> None:
    for path in ("/status", "/backups", "/history"):
        assert ask_without_certificate(me, path) == {403}, path
    assert ask_without_certificate(me, "/deeds", with_token=True) == {403}
    assert ask_without_certificate(me, "/primary") == {200, 503}
    for name in ("ams", "fra"):
        assert "api-token" not in me.hosts.ssh(name, "ls /etc/flightmode/secrets")


def postgres_is_tuned(me: Founder) -> None:
    show = "cd / && runuser -u postgres -- psql -h /run/flightmode/postgres -XqAtc 'SHOW shared_preload_libraries'"
    assert {me.hosts.ssh(name, show).strip() for name in ("ams", "fra")} == {"pg_stat_statements"}
    me.until(lambda status: not any(node["pending_restart"] for node in status["nodes"]), "no restart is due", 60.0)


def commits_wait_for_the_witness_without_the_standby(me: Founder) -> None:
    standby = "fra" if me.primary == "ams" else "ams"
    me.hosts.machines[standby].kill()
    me.until(lambda status: (status["witness_wal"] or {}).get("is_awaited"), "commits wait for the witness", 180.0)


async def test_an_upgrade_gives_a_short_file_the_safe_behaviour() -> None:
    with cluster_of(WITH_UNSAFE_DEFAULTS, edit=shortens_the_file) as me, me.tunnel() as conninfo:
        copy_new_release(me.hosts)
        short = me.toml.read_text()
        assert ask_without_certificate(me, "/status") == {200}
        assert ask_without_certificate(me, "/deeds", with_token=True) == {200}
        me.until(lambda status: status["witness_wal"], "the witness has WAL", 120.0)
        assert not (me.status() or {})["witness_wal"]["wait_in_solo"]

        found = await under_load(conninfo, "with a short file", lambda: upgrades(me, WITH_UNSAFE_DEFAULTS))
        found.undisturbed(PAUSE_S)
        assert me.toml.read_text() == short
        the_api_is_closed(me)
        postgres_is_tuned(me)
        commits_wait_for_the_witness_without_the_standby(me)


@contextmanager
def upgrade_waiting_at(me: Founder, name: str) -> Iterator[None]:
    """Start `upgrade`, and keep it from installing on that machine until the block ends."""
    me.hosts.ssh(name, f"systemd-run --quiet --unit=holder flock {LOCK} sleep infinity")
    with ThreadPoolExecutor(1) as thread:
        upgrade = thread.submit(me.does, "upgrade", within_s=2400.0)

        def has_arrived() -> bool:
            return upgrade.done() or any(me.hosts.machines[name].root.glob("opt/flightmode/.coming.*"))

        try:
            until_blocking(has_arrived, f"the upgrade reaches {name}", 1800.0)
            assert not upgrade.done(), upgrade.result().out
            yield
        finally:
            me.hosts.ssh(name, "systemctl stop holder")
        assert "all machines have" in upgrade.result().out


def apt_and_provision_repair_the_library(me: Founder) -> None:
    """After a minor upgrade the file is not current either, and apt's hook takes the same path."""
    standby = "fra" if me.primary == "ams" else "ams"
    me.hosts.ssh(standby, f"rm {LIBRARY} && rm -r {ROOTS_CACHE} && apt-get install -qy --reinstall logrotate")
    assert me.hosts.ssh(standby, f"stat -c '%a %U' {LIBRARY}").strip() == "644 root"
    me.hosts.ssh(standby, f"rm {LIBRARY}")
    assert BUILD_LIBRARY in me.does("provision").out
    assert "nothing to do" in me.does("upgrade").out


@pytest.mark.timeout(3600)
async def test_a_failover_in_an_upgrade_loses_nothing_of_old_and_new_proxies() -> None:
    with cluster_of(WITHOUT_LIBRARY, LATE) as me, me.tunnel() as early, me.tunnel(LATE, "late") as late:
        me.make_database("late")
        copy_new_release(me.hosts)
        old = installed_on(me, APP)

        def upgrade_with_a_failover(*loads: ProxiedWorkload) -> None:
            with upgrade_waiting_at(me, LATE):
                assert releases_on(me, LATE) == {("proxy", old)}
                assert [me.session_has_library(each) for each in (early, late)] == [True, False]
                assert [fault for each in loads for fault in each.faults] == []
                lost = me.primary
                me.hosts.machines[lost].kill()
                me.until_another_leads(lost)
                for each in loads:
                    asyncio.run(acknowledged(each, 50))
                me.hosts.boot(lost)
                me.until_whole(300.0)
                assert releases_on(me, LATE) == {("proxy", old)}
                the_older_proxy_keeps_its_origins(me)

        async with writing(early, 4) as of_new, writing(late, 4) as of_old:
            await asyncio.gather(acknowledged(of_new, 50), acknowledged(of_old, 50))
            await asyncio.to_thread(upgrade_with_a_failover, of_new, of_old)
            await asyncio.gather(acknowledged(of_new, 50), acknowledged(of_old, 50))
            found = {"new": await told(of_new), "old": await told(of_old)}
        print(*(f"through the {age} proxy: {each}" for age, each in found.items()), sep="\n")
        everything_runs_the_new_release(me, old)
        assert [me.session_has_library(each) for each in (early, late)] == [True, True]
        apt_and_provision_repair_the_library(me)
        the_origins_are_removed(me)
        for each in found.values():
            each.has_only_allowed_errors()
            assert each.errors.is_every_outcome_known, str(each)


def strands_the_proxy(me: Founder) -> None:
    """Upgrade with SECOND, which leaves the old proxy running and revokes its access to etcd."""
    then = replace(me, environment=environment_of(SECOND))
    ran = then.types("upgrade", "--config", str(me.toml), within_s=900.0)
    if "can still write to etcd" in ran.out:
        # With hybrid cgroups its last step gives up early.  Do what it does on other hosts.
        admit = "import sys, pathlib, flightmode.pki.applications as a; "
        admit += "a.admit_less(pathlib.Path(sys.argv[1]), sys.argv[2])"
        argv = [sys.executable, "-P", "-c", admit, str(me.home), APP]
        subprocess.run(argv, env=then.environment, check=True)
        ran = then.types("config", "apply", "--config", str(me.toml))
    assert "FM805" in ran.out


async def test_an_upgrade_replaces_a_stranded_proxy() -> None:
    with cluster_of(FIRST) as me, me.tunnel() as conninfo:
        old = installed_on(me, APP)
        strands_the_proxy(me)
        copy_new_release(me.hosts)
        assert releases_on(me, APP) == {("proxy", old)}
        assert installed_on(me, APP) != old

        def change() -> None:
            # Only new nodes can report their processes.
            nodes = me.does("provision", "--only", "ams", "--only", "fra", "--only", "wit")
            assert "ams: its fence still runs" in nodes.out
            fences = {(name, "fence", "behind") for name in ("ams", "fra")}
            assert not_current(me) == {*fences, (APP, "proxy", "unknown")}
            assert "the proxy of web is unknown" in me.does("status").out
            assert "1. web: flightmode-proxy.service: hand" in me.does("upgrade", "--plan").out
            me.does("upgrade", within_s=900.0)
            everything_runs_the_new_release(me, old)

        found = await under_load(conninfo, "with a stranded proxy", change)
        found.undisturbed(PAUSE_S)
        the_origins_are_removed(me)
