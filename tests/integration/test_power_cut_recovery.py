"""After a power cut, a late part costs no commit, and an ordinary order of boots needs no person (S15)."""

import asyncio
import os
import shutil
import time
from itertools import product

import psycopg
import pytest

from chaos import disks
from flightmode.demo.cluster.host_names import DATABASES, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.backups_setup import backed_up
from tests.integration.forgetful_disk_setup import PAYMENTS, find_lost, pay, pay_and_forget
from tests.integration.live_cluster import Live, live, needs_servers, unborn
from tests.integration.object_storage import SECRETS, ObjectStorage
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]

_LATE_S = 25.0


def remove_witness_logs(here: Live) -> None:
    """Leave the witness without WAL, as if it had lagged behind the database nodes."""
    for header in list(here.home("wit").rglob("header.json")):
        shutil.rmtree(header.parent)


async def assert_no_alarm(here: Live) -> None:
    await here.whole()
    status = await here.printed()
    assert "was ahead" not in status, status
    assert not [kept for node in DATABASES for kept in here.home(node).glob("data.old-*-ahead")]


@pytest.mark.parametrize(("forgetful", "late"), [("ams", "fra"), ("fra", "ams")])
async def test_the_only_good_copy_is_awaited_while_its_postgresql_and_the_witness_start_late(
    forgetful: str, late: str
) -> None:
    async with live(LoopbackLab) as here:
        await here.whole()
        await here.sql("ams", PAYMENTS)
        ledger = await pay_and_forget(here, "ams", forgetful)
        remove_witness_logs(here)
        await here.cluster.power_on(forgetful)
        for start in (here.cluster.start_etcd, here.cluster.start_wal, here.cluster.start_agent):
            await start(late)
        # The delay is the fault: without its fence, PostgreSQL can't start.
        await asyncio.sleep(_LATE_S)
        print(await here.printed())
        await here.cluster.start_fence(late)
        await here.cluster.power_on("wit")
        assert (await find_lost(here, ledger, *DATABASES))[1] == 0
        await assert_no_alarm(here)


async def test_a_standby_that_the_power_cut_has_damaged_does_not_hold_up_the_leader() -> None:
    async with live(LoopbackLab) as here:
        await here.whole()
        await here.sql("ams", PAYMENTS)
        ledger = await pay(here, "ams")
        await asyncio.gather(*map(here.lab.power_off, NODES))
        control = here.home("fra") / "data" / "global" / "pg_control"
        control.write_bytes(bytes(control.stat().st_size))
        await asyncio.gather(*map(here.cluster.power_on, NODES))
        assert await find_lost(here, ledger, "ams") == ("ams", 0)


async def lose_power_in_turn(here: Live) -> None:
    """Cut off the standby, then the witness, then the primary, each with more WAL than the one before."""
    await here.whole()

    async def commit_in_vain() -> None:
        async with await psycopg.AsyncConnection.connect(here.cluster.conninfo("ams"), autocommit=True) as link:
            await link.execute("INSERT INTO payments DEFAULT VALUES")

    async def await_commits(count: int) -> None:
        query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        await until(lambda: here.sql("ams", query), "a commit to wait", holds=lambda rows: rows[0][0] >= count)

    # Without etcd, the leader can't record mode solo before it loses power too.
    here.cluster.find_process("wit", "etcd").kill()
    await here.lab.power_off("fra")
    commits = [asyncio.create_task(commit_in_vain())]
    await await_commits(1)
    await here.lab.power_off("wit")
    commits.append(asyncio.create_task(commit_in_vain()))
    await await_commits(2)
    await here.lab.power_off("ams")
    outcomes = await asyncio.gather(*commits, return_exceptions=True)
    assert all(isinstance(outcome, psycopg.OperationalError) for outcome in outcomes)


@pytest.mark.skipif(os.geteuid() != 0 or disks.missing() is not None, reason="a disk of its own is needed")
async def test_a_primary_that_boots_last_is_rewound_although_no_second_copy_fits_on_its_disk() -> None:
    async with unborn(LoopbackLab) as here:
        home = here.home("ams")
        disks.Disks(here.lab.scratch_dir, ["ams"], 600).put_under("ams", home)
        try:
            await here.cluster.start()
            await here.cluster.make_database()
            await here.sql("ams", f"{PAYMENTS}; CREATE TABLE wide (a text) WITH (fillfactor = 10)")
            await here.sql("ams", "INSERT INTO wide SELECT repeat('x', 500) FROM generate_series(1, 27000)")
            ledger = await pay(here, "ams")
            usage = shutil.disk_usage(home)
            print(f"the primary's disk is {usage.used / usage.total:.0%} full")
            await lose_power_in_turn(here)
            await asyncio.gather(*map(here.cluster.power_on, ("fra", "wit")))
            assert await find_lost(here, ledger, "fra") == ("fra", 0)
            await here.cluster.power_on("ams")
            await assert_no_alarm(here)
            assert not list(home.glob("data.old-*"))
            assert list((home / "data.diverged").iterdir())
        finally:
            await here.lab.power_off("ams")
            disks.unmount_all(here.lab.scratch_dir)


@pytest.mark.timing
async def test_a_storage_that_hangs_delays_the_first_primary_after_a_power_cut_only_briefly() -> None:
    with ObjectStorage() as storage:
        place = storage.section()
        section = f'[backup]\nkind = "s3"\nbucket = "{place.bucket}"\nendpoint = "{place.endpoint}"\n'
        async with unborn(LoopbackLab, backups=f'{section}ca_file = "{place.ca_file}"\n') as here:
            for node, (name, secret) in product(DATABASES, SECRETS.items()):
                (here.home(node) / "secrets" / name).write_text(secret)
            await here.cluster.start()
            await here.cluster.make_database()
            await backed_up(here)
            await here.sql("ams", PAYMENTS)
            ledger = await pay(here, "ams")
            await lose_power_in_turn(here)
            storage.freeze()
            try:
                booted_s = time.monotonic()
                await asyncio.gather(*map(here.cluster.power_on, ("fra", "wit")))
                assert await find_lost(here, ledger, "fra") == ("fra", 0)
                assert time.monotonic() - booted_s < 40
            finally:
                storage.thaw()
