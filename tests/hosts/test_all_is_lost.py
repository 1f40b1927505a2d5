"""All machines are destroyed, and `provision --from-backup` restores the cluster on new ones."""

import time

import pytest

from flightmode.demo.load.lost_commit_check import check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from hosts.prebuilt import copy_library
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage, stored
from tests.hosts.machines import MACHINES, acknowledged, founder, missing, told, writing
from tests.integration.object_storage import ObjectStorage

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


async def test_a_new_cluster_has_every_row_that_was_stored() -> None:
    with founder() as me, ObjectStorage(me.hosts.entrance, STORAGE) as storage:
        copy_library(me.hosts)
        me.begins()
        backs_up(me, storage)
        knows_storage(me, storage)
        me.does("provision")
        me.make_database()
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 500)
                (await told(application)).has_only_allowed_errors()
        stored(me, time.time())
        for name in MACHINES:
            me.hosts.replace(name)
        me.hosts.boot()
        knows_storage(me, storage)
        (me.home / "known_hosts").unlink()
        began = me.does("provision", "--from-backup", within_s=900)
        assert "restored the backups of main up to " in began.out
        stored(me, time.time())
        assert "stores its own as main--" in " ".join(me.does("backup", "list").out.split())
        with me.tunnel() as conninfo:
            async with ProxiedWorkload(conninfo) as reader:
                rows, imbalance = await reader.read_ledger_rows(), await reader.read_imbalance()
            assert me.session_has_library(conninfo)
        verdict = check_ledger(application.history, rows, imbalance=imbalance)
        assert verdict.is_consistent, verdict
        print(f"{len(rows)} rows are back after {began.took_s:.0f} s")
