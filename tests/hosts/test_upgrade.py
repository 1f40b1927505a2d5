"""Upgrades from the released commits to this checkout, while clients write through the proxy."""

import asyncio
import hashlib
import http.client
import os
import re
import shlex
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace
from datetime import UTC, datetime

import psycopg
import pytest
import tomlkit

from chaos.storage import BUCKET
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.errors import ClusterTooOld
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import write_private
from flightmode.pki.passwords import generate_secret
from flightmode.postgres.proxy_library.cache_dir import ROOTS_CACHE
from flightmode.postgres.replication_origin_limit import ORIGINS
from flightmode.provision.packages.proxy_library_steps import BUILD_LIBRARY, BUILDER, pack_builder
from flightmode.provision.release.install import LOCK
from hosts.image import SUITE
from hosts.prebuilt import copy_new_release, reuse_old_release
from tests.hosts.all_is_lost_setup import STORAGE, knows_storage, stored
from tests.hosts.machines import APP, MACHINES, Founder, acknowledged, founder, missing, told, writing
from tests.hosts.released import FAST_BUILD, OLDEST, ROOT, TOO_OLD, environment_of
from tests.hosts.upgrade_setup import PAUSE_S, under_load
from tests.integration.object_storage import SECRETS, ObjectStorage
from tests.tiers.release import LAST_RELEASE
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]
DEBIAN_13 = "trixie"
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
INSTALLATION = """
find /etc/flightmode* /etc/systemd/system/flightmode* -type f -exec sha256sum {} + | sort
ls -A /opt/flightmode
readlink /opt/flightmode/current
systemctl show --property=Id,MainPID flightmode-agent flightmode-steward flightmode-proxy flightmode-etcd
"""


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


def everything_runs_the_new_release(me: Founder, old: str) -> None:
    new = installed_on(me, APP)
    assert new != old
    running = {name: releases_on(me, name) for name in MACHINES}
    assert running == {name: {(each, new) for each in PROGRAMS[name]} for name in MACHINES}
    until_blocking(lambda: not_current(me), "every process is current", equals=set())
    assert me.hosts.ssh("wit", "ls /etc/flightmode/secrets").split() == ["heartbeat"]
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


@contextmanager
def cluster_of(
    commit: str, *more_apps: str, suite: str = SUITE, edit: Callable[[Founder], None] = lambda _: None
) -> Iterator[Founder]:
    """Provision a cluster with that release, and yield an operator who uses the checkout."""
    environment = environment_of(commit)
    with founder(suite, more=more_apps, release=False) as me:
        then = replace(me, environment=environment)
        then.begins()
        for name in more_apps:
            table = f'[provision.apps.{name}]\nhost = "{me.hosts.machines[name].address}"'
            me.toml.write_text(f"{me.toml.read_text()}\n{table}\n")
        if suite == DEBIAN_13:
            me.edits("postgres_major = 15", "postgres_major = 17")
        edit(me)
        with reuse_old_release(me.hosts, commit) if suite == SUITE else nullcontext():
            then.does("provision")
        me.make_database()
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


def upgrades(me: Founder) -> None:
    """Check the plan, upgrade, and check that every process runs the new release."""
    old, primary = installed_on(me, APP), me.primary
    standby = "fra" if primary == "ams" else "ams"
    plan = re.findall(r"^ +\d+\. (\w+): (.*)", me.does("upgrade", "--plan").out, re.MULTILINE)
    builds = [(name, BUILD_LIBRARY) for name in (standby, primary) if not has_current_builder(me, name)]
    assert plan[: len(builds)] == builds
    del plan[: len(builds)]
    assert list(dict.fromkeys(name for name, _ in plan)) == ["wit", standby, primary, APP]
    assert next(step for name, step in plan if name == primary) == "switch over to a standby"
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


@pytest.mark.parametrize(("commit", "suite"), [(LAST_RELEASE, SUITE), (LAST_RELEASE, DEBIAN_13), (OLDEST, SUITE)])
async def test_an_upgrade_disconnects_nobody(commit: str, suite: str) -> None:
    """Afterwards the cluster has the new features."""
    with (
        cluster_of(commit, suite=suite) as me,
        me.tunnel() as conninfo,
        ObjectStorage(me.hosts.entrance, STORAGE) as storage,
    ):
        # The copy is made for Debian 12.  On Debian 13, the whole installation happens under load.
        if suite == SUITE:
            copy_new_release(me.hosts)

        def change() -> None:
            upgrades(me)
            a_plan_for_the_application_has_no_switchover(me)
            begins_backups(me, storage)

        found = await under_load(conninfo, f"from {commit} on {suite}", change)
        restores_a_table(me, conninfo)
        me.does("passwords", "renew")
        print(me.hosts.ssh("wit", "flightmode check"))
        assert "rewind" not in me.hosts.ssh("wit", "ls /etc/flightmode/secrets")
        a_new_proxy_that_dies_takes_nobody_along(me, conninfo)
        found.undisturbed(PAUSE_S)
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

        found = await under_load(conninfo, "with a short file", lambda: upgrades(me))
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
    with cluster_of(LAST_RELEASE, LATE) as me, me.tunnel() as early, me.tunnel(LATE, "late") as late:
        me.make_database("late")
        copy_new_release(me.hosts)
        old = installed_on(me, APP)

        def upgrade_with_a_failover(*loads: ProxiedWorkload) -> None:
            with upgrade_waiting_at(me, LATE):
                assert releases_on(me, LATE) == {("proxy", old)}
                assert [me.session_has_library(each) for each in (early, late)] == [True, True]
                assert [fault for each in loads for fault in each.faults] == []
                lost = me.primary
                me.hosts.machines[lost].kill()
                me.until_another_leads(lost)
                for each in loads:
                    asyncio.run(acknowledged(each, 50))
                me.hosts.boot(lost)
                me.until_whole(300.0)
                assert releases_on(me, LATE) == {("proxy", old)}

        async with writing(early, 4) as of_new, writing(late, 4) as of_old:
            await asyncio.gather(acknowledged(of_new, 50), acknowledged(of_old, 50))
            await asyncio.to_thread(upgrade_with_a_failover, of_new, of_old)
            await asyncio.gather(acknowledged(of_new, 50), acknowledged(of_old, 50))
            found = {"new": await told(of_new), "old": await told(of_old)}
        print(*(f"through the {age} proxy: {each}" for age, each in found.items()), sep="\n")
        everything_runs_the_new_release(me, old)
        assert [me.session_has_library(each) for each in (early, late)] == [True, True]
        apt_and_provision_repair_the_library(me)
        for each in found.values():
            each.has_only_allowed_errors()
            assert each.errors.is_every_outcome_known, str(each)


def describe_installation(me: Founder) -> dict[str, str]:
    """Return the checksums of the operator's and the hosts' settings, and the hosts' releases and processes."""
    checksums = {
        str(path): hashlib.sha256(path.read_bytes()).hexdigest() for path in me.home.rglob("*") if path.is_file()
    }
    return checksums | {name: me.hosts.ssh(name, INSTALLATION) for name in MACHINES}


def take_printed_step(me: Founder, step: str) -> None:
    """Type the step as it is printed.  `flightmode` is the checkout's, and the shell runs in its repository."""
    if step.startswith("flightmode "):
        ran = me.types(*shlex.split(step)[1:], within_s=900.0)
        assert ran.status == 0, ran.out
        return
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | FAST_BUILD
    print(f"$ {step}", flush=True)
    subprocess.run(
        step,
        shell=True,
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        timeout=1800,
        check=True,
        start_new_session=True,
    )


@pytest.mark.timeout(3600)
async def test_an_older_cluster_is_refused_and_follows_the_printed_steps() -> None:
    with cluster_of(TOO_OLD) as me, me.tunnel() as conninfo:
        before = describe_installation(me)
        for verb in ("provision", "upgrade"):
            refusal = me.types(verb, "--config", str(me.toml))
            assert (refusal.status, "FM808" in refusal.out) == (ClusterTooOld.exit_status, True)
            assert describe_installation(me) == before
        to_oldest, for_old_clients, to_checkout = re.findall(r"^ +\d+\. (.*)", refusal.out, re.MULTILINE)
        # These clients can move to the new proxy, so that step does not apply.
        assert for_old_clients.startswith(f"If an old proxy still has clients on {APP}")

        def follow_steps() -> None:
            take_printed_step(me, to_oldest)
            (oldest,) = {installed_on(me, name) for name in MACHINES}
            assert f"+g{OLDEST}" in oldest
            copy_new_release(me.hosts)
            take_printed_step(me, to_checkout)
            everything_runs_the_new_release(me, oldest)

        clients = await under_load(conninfo, f"from {TOO_OLD} in two steps", follow_steps)
        clients.undisturbed(PAUSE_S)
        the_origins_are_removed(me)
