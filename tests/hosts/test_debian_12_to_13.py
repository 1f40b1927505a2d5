"""Each node is replaced by a machine with Debian 13, while clients write.

The cluster has what an adopted one has: Debian 12's PostgreSQL and pgBackRest, and `en_US.UTF-8`.
"""

import asyncio
import math
import re
import time

import pytest

from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.operations.runbook_lookup import read_runbook_page
from hosts.image import image_with_packages
from hosts.installation import installation
from hosts.machine import Disk
from hosts.pgdg import pgdg
from hosts.release_layer import release_layer
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage, stored
from tests.hosts.machines import MACHINES, Founder, acknowledged, booted, commits, missing, told, writing
from tests.hosts.major_upgrade_setup import noting, restores
from tests.hosts.postgres_18_setup import sql
from tests.integration.object_storage import ObjectStorage

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

LOCALE = "echo 'en_US.UTF-8 UTF-8' >> /etc/locale.gen && locale-gen"
LEDGER = "CREATE DATABASE ledger OWNER app TEMPLATE template0 LOCALE 'en_US.UTF-8'"
PEOPLE = r"""
CREATE COLLATION english (provider = libc, locale = 'en_US.UTF-8');
CREATE TABLE people (name text COLLATE english, email text);
CREATE INDEX names ON people (name);
CREATE INDEX emails ON people (lower(email));
INSERT INTO people VALUES ('Ada', U&'\A7CB');
"""
"""Only Debian 13 knows a lower case of that letter."""
BY_INDEX = r"""
SET enable_seqscan = off;
SELECT name FROM people WHERE lower(email) = lower(U&'\A7CB');
"""
REBUILD = """
REINDEX DATABASE CONCURRENTLY ledger;
ALTER DATABASE ledger REFRESH COLLATION VERSION;
"""
VERSIONS = "etcd --version; pgbackrest version; /opt/flightmode/current/bin/python3 -V"
WARNINGS = {"FM643", "FM678", "FM679"}


def disks() -> dict[str, Disk]:
    """Only `par` has to install the wheels.  The others have the release already, to save time."""
    twelve, thirteen = image_with_packages(), image_with_packages(suite="trixie")
    old, new = ((release_layer(installation(), each), each) for each in (twelve, thirteen))
    layers = {**dict.fromkeys(MACHINES, old), "wit2": new, "par": (thirteen,), "osl": new}
    return {name: Disk(each, syncs=False) for name, each in layers.items()}


def replacing(me: Founder, old: str, new: str) -> tuple[str, ...]:
    return ("node", "replace", old, "--by", f"{new}={me.hosts.machines[new].address}")


def is_warned(me: Founder, codes: set[str]) -> None:
    def holds(status: dict) -> bool:
        return {each["code"] for each in status["findings"]} & WARNINGS == codes

    try:
        me.until(holds, f"the warnings {codes}", 60.0)
    finally:
        print(*(me.status() or {}).get("findings", ()), sep="\n")


def replaces_the_standby(me: Founder, standby: str, failures: list[Exception]) -> None:
    """The new machine needs --reindex-later.  It gets the databases' locale, and the indexes are named."""
    refused = me.types(*replacing(me, standby, "par"), "--config", str(me.toml))
    assert (refused.status, "emails" in refused.out, "--reindex-later" in refused.out) == (78, True, True)
    me.does(*replacing(me, standby, "par"), "--reindex-later")
    with noting(failures):
        is_warned(me, WARNINGS)
        assert [sql(me, node, BY_INDEX) for node in (me.primary, "par")] == ["Ada", ""]


def is_restored(me: Founder, node: str, least: int, since_s: float) -> None:
    wall_s = math.ceil(since_s)
    stored(me, wall_s)
    _, rows = restores(me, node, wall_s)
    print(f"{node} has restored {rows} rows; {least} were acknowledged by then")
    assert rows >= least


def rebuilds(me: Founder) -> None:
    """The commands of the runbook bring the row back, and end the warnings."""
    is_warned(me, {"FM643", "FM678"})
    assert sql(me, "par", BY_INDEX) == ""
    (refresh,) = re.findall(r"SELECT format.*?\\gexec", read_runbook_page("FM678"), re.DOTALL)
    sql(me, "par", REBUILD + refresh)
    assert sql(me, "par", BY_INDEX) == "Ada"
    is_warned(me, set())


def moves(me: Founder, application: ProxiedWorkload, failures: list[Exception]) -> None:
    """Each pgBackRest restores a backup of the other one."""
    primary = me.primary
    (standby,) = {"ams", "fra"} - {primary}
    before = commits(application), time.time()
    me.does(*replacing(me, "wit", "wit2"))
    replaces_the_standby(me, standby, failures)
    me.does("switchover")
    with noting(failures):
        me.does("backup", "now", "--wait", "90")
        assert me.hosts.ssh(primary, "pgbackrest version").strip() == "pgBackRest 2.45"
        is_restored(me, primary, commits(application), time.time())
    me.does(*replacing(me, primary, "osl"))
    with noting(failures):
        rebuilds(me)
    with noting(failures):
        is_restored(me, "osl", *before)


async def test_all_nodes_move_to_debian_13_and_changed_collations_are_named() -> None:
    failures = list[Exception]()
    with booted(disks()) as hosts, pgdg(hosts), ObjectStorage(hosts.entrance, STORAGE) as storage:
        me = Founder(hosts, hosts.scratch_dir / "cluster", installation().environment())
        for name in ("ams", "fra", "osl"):
            hosts.ssh(name, LOCALE)
        me.begins()
        backs_up(me, storage)
        knows_storage(me, storage, ("ams", "fra", "par", "osl"))
        me.does("provision")
        psql = "runuser -u postgres -- psql -h /run/flightmode/postgres -qc"
        hosts.ssh(me.primary, f'{psql} "{LEDGER}"')
        sql(me, me.primary, PEOPLE)
        me.does("backup", "now")
        with me.tunnel() as conninfo:
            async with writing(conninfo, writers=2) as application:
                await acknowledged(application, 50)
                with noting(failures):
                    await asyncio.to_thread(moves, me, application, failures)
                    await acknowledged(application, 50)
                end = await told(application)
        print(end)
        with noting(failures):
            end.has_only_allowed_errors()
        if failures:
            raise ExceptionGroup("parts of the story have failed", failures)
        assert re.search(r"(?s)Version: 3\.5\..* 2\.55\..* 3\.13\.", hosts.ssh("par", VERSIONS))
        me.until_whole()
