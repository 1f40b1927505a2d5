"""Two failures, one after the other or at once: the witness has the commits that no other disk has."""

import secrets
import time
from dataclasses import replace

import pytest

from flightmode.demo.load.lost_commit_check import LedgerRow, check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.provision.desired.systemd_units import PROGRAM
from hosts.prebuilt import copy_library
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage, stored
from tests.hosts.machines import Founder, acknowledged, founder, missing, writing
from tests.integration.object_storage import ObjectStorage

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(2400),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PSQL = "runuser -u postgres -- psql -qAt -d ledger"


def until_commits_wait_for_witness(me: Founder) -> None:
    me.until(lambda status: (status.get("witness_wal") or {}).get("is_awaited"), "commits wait for the witness", 180.0)


def check_row_is_unreadable(me: Founder, primary: str) -> None:
    """The witness has confirmed the commit.  The text is random, so compression alone would keep it."""
    known = secrets.token_urlsafe(24).replace("-", "x")
    me.hosts.ssh(primary, f"{PSQL} -h /run/flightmode/postgres -c \"CREATE TABLE known AS SELECT '{known}' AS words\"")
    assert me.hosts.ssh("wit", "find /var/lib/flightmode/wal -name '*.pieces' -size +0").strip()
    assert not me.hosts.ssh(
        "wit", f"grep -rlsF -D skip {known} /var/lib /var/log /var/tmp /tmp /run /etc; true"
    ).strip()


def read_rows_of_backups(me: Founder) -> list[LedgerRow]:
    """Restore the lost cluster's backups alone.  The witness now has another cluster's WAL."""
    said = me.hosts.ssh("ams", f"{PROGRAM} restore --backups-of main --json", within_s=300)
    assert '"used_witness":false' in "".join(said.split())
    room = me.hosts.ssh("ams", "find /var/lib -maxdepth 4 -type d -name '*.restored'").strip()
    lines = me.hosts.ssh("ams", f"{PSQL} -h {room} -c 'SELECT client, sequence FROM public.ledger'").split()
    return [LedgerRow(*map(int, each.split("|"))) for each in lines]


async def lose_standby_and_then_primary(me: Founder, application: ProxiedWorkload) -> str:
    """Return the node whose disk is destroyed."""
    primary = me.primary
    (standby,) = {"ams", "fra"} - {primary}
    me.hosts.machines[standby].kill()
    until_commits_wait_for_witness(me)
    me.hosts.machines["wit"].kill()
    print(f"without standby and witness, 200 commits took {await acknowledged(application, 200):.1f} s")
    me.hosts.boot("wit")
    until_commits_wait_for_witness(me)
    check_row_is_unreadable(me, primary)
    await acknowledged(application, 300)
    me.hosts.replace(primary)
    me.hosts.boot(standby)
    me.until(
        lambda status: status["store_reachable"] and any(x["heard"] for x in status["nodes"] if x["name"] == standby),
        "the standby is back",
        90.0,
    )
    me.does("failover", "--accept-data-loss", "--yes")
    await acknowledged(application, 100, within_s=120.0)
    # The clients go on, so only what was acknowledged before the reading can be judged.
    history = list(application.history)
    assert check_ledger(history, await application.read_ledger_rows()).lost == ()
    return primary


async def test_two_failures_lose_nothing_or_a_moment() -> None:
    with founder() as me, ObjectStorage(me.hosts.entrance, STORAGE) as storage:
        copy_library(me.hosts)
        me.begins()
        backs_up(me, storage)
        knows_storage(me, storage)
        me.does("provision")
        me.make_database()
        stored(me, time.time())
        with me.tunnel() as conninfo:
            async with writing(conninfo, writers=4) as application:
                await acknowledged(application, 100)
                lost = await lose_standby_and_then_primary(me, application)
                me.hosts.boot(lost)
                knows_storage(me, storage, [lost])
                me.does("node", "replace", lost, within_s=900)
                me.until_whole()
                stored(me, time.time())
                await acknowledged(application, 500)
                for name in ("ams", "fra"):
                    me.hosts.machines[name].kill()
                await application.stop()
        for name in ("ams", "fra"):
            me.hosts.replace(name)
        me.hosts.boot("ams", "fra")
        knows_storage(me, storage, ["ams", "fra"])
        (me.home / "known_hosts").unlink()
        began = me.does("provision", "--from-backup", within_s=900)
        assert "the witness adds the WAL up to" in " ".join(began.out.split())
        with me.tunnel() as conninfo:
            async with ProxiedWorkload(conninfo) as reader:
                rows, imbalance = await reader.read_ledger_rows(), await reader.read_imbalance()
        verdict = check_ledger(application.history, rows, imbalance=imbalance)
        alone = check_ledger(application.history, read_rows_of_backups(me))
        print(f"{len(verdict.lost)} rows are lost; backups alone, with a segment each 10 s, lose {len(alone.lost)}")
        assert replace(verdict, lost=()).is_consistent, verdict
        assert set(verdict.lost) < set(alone.lost)
