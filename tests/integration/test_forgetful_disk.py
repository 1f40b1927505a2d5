"""A leader's disk loses acknowledged WAL, and a standby's disk is too small for two copies (S15, I10)."""

import asyncio
import os
import shutil
import signal
from datetime import UTC, datetime
from pathlib import Path

import pytest

from chaos import disks
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.errors import RequestRefused
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import decode_status
from flightmode.operations.nodes.only_copy_check import check_data_dispensable
from flightmode.process import ProgramUser, run_program
from tests.integration.backups_setup import backed_up, restored
from tests.integration.forced_failover_with_backups_setup import write_and_store
from tests.integration.forgetful_disk_setup import PAYMENTS, find_lost, pay, pay_and_forget
from tests.integration.live_cluster import BIN, live, needs_servers, unborn
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]

_AWAITED = "SELECT 1 WHERE current_setting('synchronous_standby_names') LIKE '%wit%'"


async def read_kept_rows(kept: Path, database: str) -> str:
    (kept / "standby.signal").unlink()
    argv, owner = (str(BIN / "postgres"), "--single", "-D", str(kept), database), (kept / "PG_VERSION").stat()
    done = await run_program(argv, {}, user=ProgramUser(owner.st_uid, owner.st_gid), given=b"TABLE payments\n")
    assert done.status == 0, done.complaint
    return done.output


async def test_the_standby_leads_or_else_keeps_what_the_leader_forgot() -> None:
    async with live(LoopbackLab) as here:
        await here.whole()
        await here.sql("ams", PAYMENTS)
        ledger = await pay_and_forget(here, "ams")
        await asyncio.gather(*map(here.cluster.power_on, NODES))
        assert await find_lost(here, ledger, "ams", "fra") == ("fra", 0)
        await here.whole()

        # Now the only good copy stays away, until the leader has written past it.
        ledger = await pay_and_forget(here, "fra")
        for header in list(here.home("wit").rglob("header.json")):
            shutil.rmtree(header.parent)
        await asyncio.gather(*map(here.cluster.power_on, ("fra", "wit")))
        assert await find_lost(here, ledger, "fra") == ("fra", 200)
        await pay(here, "fra", 1000)
        await here.cluster.power_on("ams")
        print((await here.tells("may lack commits that your customers have made")).out)
        await here.whole()
        (kept,) = here.home("ams").glob("data.old-*-ahead")
        rows = await read_kept_rows(kept, (await here.sql("fra", "SELECT current_database()"))[0][0])
        assert all(each in rows for each in ledger)
        status = decode_status(Status, await here.status())
        with pytest.raises(RequestRefused, match=kept.name):
            check_data_dispensable(status, "ams", drop_commits=False, is_leaving=True)


async def test_a_restore_refuses_a_moment_whose_commits_only_silent_copies_had() -> None:
    async with live(LoopbackLab, backups=True) as here:
        await backed_up(here)
        await here.whole()
        await here.sql("ams", f"{PAYMENTS}; CREATE TABLE orders (a text); CREATE TABLE later ()")
        await write_and_store(here, "ams", "old", 1)
        steward = here.cluster.find_process("ams", "steward")
        steward.send_signal(signal.SIGSTOP)
        ledger = await pay_and_forget(here, "ams")
        wanted = ("--at", datetime.now(UTC).isoformat(), "--table", "payments", "--into", "earlier")
        # The store answers nobody while one of its logs is damaged.
        damaged = next(here.home("wit").rglob("header.json")).parent.with_name("0000000099")
        damaged.mkdir()
        await asyncio.gather(*map(here.cluster.power_on, ("ams", "wit")))
        await here.tells("ams is waiting for wit")
        await here.done("failover", "--to", "ams", "--accept-data-loss", "--drop-commits", "--yes")
        assert await find_lost(here, ledger, "ams") == ("ams", 200)
        await here.cluster.power_on("fra")
        await here.tells("it was ahead of the primary")
        await write_and_store(here, "ams", "new", 1)
        damaged.rmdir()
        refused = await here.types("restore", "--node", "ams", *wanted, within_s=120)
        print(refused.err)
        assert refused.status != 0
        assert "-t1-ahead on fra" in " ".join(refused.err.split())
        await restored(here, "ams", *wanted, "--drop-commits")
        await here.tells("the witness was ahead")


async def test_a_lone_leader_that_was_reset_gets_its_wal_from_the_storage_and_the_witness() -> None:
    async with live(LoopbackLab, backups=True) as here:
        await backed_up(here)
        await here.whole()
        await here.sql("ams", f"{PAYMENTS}; CREATE TABLE orders (a text); CREATE TABLE later ()")
        ledger = await pay(here, "ams")
        await asyncio.gather(*map(here.lab.power_off, ("ams", "fra")))
        data, snapshot = here.home("ams") / "data", here.home("ams") / "snapshot"
        assert (await run_program(("/bin/cp", "-a", str(data), str(snapshot)), {})).status == 0
        await here.cluster.power_on("ams")
        assert await find_lost(here, ledger, "ams") == ("ams", 0)
        await until(lambda: here.sql("ams", _AWAITED), "commits to wait for the witness")
        ledger |= await pay(here, "ams")
        await write_and_store(here, "ams", "archived", 1)
        ledger |= await pay(here, "ams")

        await here.lab.power_off("ams")
        shutil.rmtree(data)
        snapshot.rename(data)
        await here.cluster.power_on("ams")
        assert await find_lost(here, ledger, "ams") == ("ams", 0)
        await here.cluster.power_on("fra")
        await write_and_store(here, "ams", "new", 1)
        await restored(here, "ams", "--table", "payments", "--into", "newest")
        assert await here.sql("ams", "SELECT count(*) FROM newest.payments") == [(len(ledger),)]
        await here.whole()
        assert not list(here.home("fra").glob("data.old-*-ahead"))


@pytest.mark.skipif(os.geteuid() != 0 or disks.missing() is not None, reason="a disk of its own is needed")
async def test_a_standby_without_room_deletes_its_outdated_copy() -> None:
    async with unborn(LoopbackLab) as here:
        home = here.home("fra")
        disks.Disks(here.lab.scratch_dir, ["fra"], 600).put_under("fra", home)
        try:
            await here.cluster.start()
            await here.cluster.make_database()
            await here.sql("ams", f"{PAYMENTS}; CREATE TABLE wide (a text) WITH (fillfactor = 10)")
            await here.sql("ams", "INSERT INTO wide SELECT repeat('x', 500) FROM generate_series(1, 30000)")
            ledger = await pay(here, "ams")
            await here.whole()
            ran = await here.types("reinit", "fra", "--yes", "--wait", "40")
            assert ran.status == 0, await here.printed()
            assert "No acknowledged commit is lost" in ran.err
            assert not list(home.glob("data.old-*"))
            await here.tells("fra has no room for a second copy")
            await here.whole()
            await here.lab.power_off("ams")
            assert await find_lost(here, ledger, "fra") == ("fra", 0)
        finally:
            await here.lab.power_off("fra")
            disks.unmount_all(here.lab.scratch_dir)
