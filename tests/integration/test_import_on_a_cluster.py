"""`flightmode import` and `flightmode export` as the operator types them, through a failover."""

import asyncio
import gzip
import signal
import stat
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest

from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.import_bed import PASSWORD, Managed, managed, over_ssh
from tests.integration.live_cluster import BIN, Live, live, needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]

SUM = "SELECT count(*), sum(id) FROM ledger"


async def test_an_import_outlives_its_operator_and_the_primary_and_can_be_exported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with managed() as source:
        source.sql("CREATE TABLE ledger (id serial PRIMARY KEY); INSERT INTO ledger DEFAULT VALUES")
        # The agents inherit it, and must not send it to each other in the rewind.
        monkeypatch.setenv("PGPASSWORD", PASSWORD)
        async with live(LoopbackLab) as here, over_ssh(here.toml):
            assert "can begin" in (await here.done("import", source.url, "--plan")).out
            for how in ("ctrl-c", "abort"):
                await _interrupt(here, source, how)
                assert source.leftovers() == []
                assert await _imports(here) == []
            await _interrupt(here, source, "kill")
            await until(lambda: _imports(here), "the copy to follow", equals=[("following", [])])

            primary = await _fail_over_under_load(here, source)
            assert "Switch now" in (await here.done("import", "--finish")).out
            with psycopg.connect(here.cluster.conninfo(primary), dbname="shop") as link:
                assert link.execute(SUM).fetchall() == source.sql(SUM)
            assert source.leftovers() == []
            for log in here.cluster.directory.rglob("*.log"):
                assert PASSWORD[:4] not in log.read_text(errors="replace"), log
            await _export(here, source, tmp_path)


async def _imports(here: Live) -> list[tuple[str, Any]]:
    found = (await here.types("import", "--status", "--json")).json["imports"]
    return [(each["state"], each["problems"]) for each in found]


async def _interrupt(here: Live, source: Managed, how: str) -> None:
    """Interrupt the command while an open transaction on the source delays the slot."""
    words = ["import", source.url, "--follow", "--config", str(here.toml)]
    with psycopg.connect(source.url_with_password) as blocker:
        blocker.execute("INSERT INTO ledger DEFAULT VALUES")
        typed = await asyncio.create_subprocess_exec(sys.executable, "-m", "flightmode.cli.main", *words)
        await until(lambda: len(source.leftovers()) == 2, "the slot to wait")
        ours = psutil.Process().children(recursive=True)
        assert PASSWORD[:4] not in str([each.as_dict(["cmdline"]) for each in ours])
        if how == "abort":
            await here.done("import", "--abort")
        else:
            typed.send_signal(signal.SIGINT if how == "ctrl-c" else signal.SIGKILL)
        assert await typed.wait() == {"abort": 74, "ctrl-c": 130, "kill": -9}[how]


async def _fail_over_under_load(here: Live, source: Managed) -> str:
    written = 0

    async def write() -> None:
        nonlocal written
        url = source.url_with_password
        async with await psycopg.AsyncConnection.connect(url, autocommit=True) as link:
            while True:
                await link.execute("INSERT INTO ledger DEFAULT VALUES; SELECT pg_sleep(0.005)")
                written += 1

    before, writer = await here.whole(), asyncio.create_task(write())
    try:
        await until(lambda: written > 100, "the source to be written")
        await here.lab.power_off(before.state.leader)
        await here.shows(lambda status: status["writes"] == before.standby_name, "the failover")
    finally:
        writer.cancel()
        await asyncio.gather(writer, return_exceptions=True)
    return before.standby_name


async def _export(here: Live, source: Managed, directory: Path) -> None:
    plain, packed = directory / "shop.sql", directory / "shop.sql.gz"
    assert (await here.types("export", plain, "--database", "missing")).status == 74
    assert not plain.exists()
    await here.done("export", plain)
    await here.done("export", packed)
    assert stat.S_IMODE(plain.stat().st_mode) == 0o600
    assert b"COPY public.ledger" in gzip.decompress(packed.read_bytes())
    expected = source.sql(SUM)
    source.sql("DROP TABLE ledger")
    argv = [str(BIN / "psql"), "-Xq", "-vON_ERROR_STOP=1", f"--file={plain}", source.url]
    await asyncio.to_thread(subprocess.run, argv, check=True)
    assert source.sql(SUM) == expected
