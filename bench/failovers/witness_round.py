"""Measures one cluster for `witness.py`, and prints a line of JSON for each state of the witness."""

import asyncio
import json
import re
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

from chaos.direct_workload import DirectWorkload
from flightmode.agent.clock import SystemClock
from flightmode.demo import failure_scenarios as faults
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.failure_scenarios import ScenarioStage, run_scenario
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.witness_wal.commands import serve_arguments
from flightmode.witness_wal.fetch import find_program

BIN = Path("/usr/lib/postgresql/15/bin")
DATABASES, WITNESS = ("ams", "fra"), "wit"
ONE_WAY_S = 0.05
SECONDS = 6


async def forward_late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            loop.call_later(ONE_WAY_S, lambda data=data: writer.is_closing() or writer.write(data))
    loop.call_later(ONE_WAY_S, writer.close)


@asynccontextmanager
async def make_witness_distant(cluster: DemoCluster) -> AsyncIterator[None]:
    """Move the store to the next port, behind a delay.  etcd stays near, so the figures show the WAL's share."""
    witness, store = cluster.config.nodes[WITNESS], cluster.find_process(WITNESS, "wal")
    store.kill()
    await store.wait()
    arguments = serve_arguments(cluster.config, WITNESS, witness.host)
    arguments[arguments.index("--port") + 1] = str(witness.wal_port + 1)
    await cluster.lab.spawn(WITNESS, [str(find_program()), *arguments], log=cluster.directory / "distant.log")

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(witness.host, witness.wal_port + 1)
        # asyncio prints a traceback for a handler that ends as cancelled, as each does with the round.
        with suppress(asyncio.CancelledError):
            await asyncio.gather(forward_late(reader, far_writer), forward_late(far_reader, writer))

    server = await asyncio.start_server(connect, witness.host, witness.wal_port)
    try:
        yield
    finally:
        server.close()


async def find_primary(cluster: DemoCluster) -> str:
    for name in DATABASES:
        async with await psycopg.AsyncConnection.connect(cluster.conninfo(name), autocommit=True) as session:
            if await (await session.execute("SELECT pg_is_in_recovery()")).fetchone() == (False,):
                await session.execute("CREATE TABLE IF NOT EXISTS rate (line text)")
                return name
    raise RuntimeError("no node is the primary")


async def await_quiet_machine() -> None:
    """Wait until the processors are mostly idle.  A node that has just started still loads its programs."""

    def read_ticks() -> list[int]:
        return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]

    async with asyncio.timeout(120):
        while True:
            before = read_ticks()
            await asyncio.sleep(2)
            ticks = [after - then for after, then in zip(read_ticks(), before, strict=True)]
            if ticks[3] > 0.7 * sum(ticks):
                return


async def run_pgbench(cluster: DemoCluster, seconds: int) -> float:
    """Return the commits a second of eight clients that insert one row each."""
    options = ("--no-vacuum", "--client=8", f"--time={seconds}", "--file=-")
    place, pipe = cluster.conninfo(await find_primary(cluster)), asyncio.subprocess.PIPE
    run = await asyncio.create_subprocess_exec(BIN / "pgbench", *options, place, stdin=pipe, stdout=pipe)
    output, _ = await run.communicate(b"INSERT INTO rate VALUES (md5(random()::text))")
    found = re.search(rb"tps = ([\d.]+)", output)
    if run.returncode or found is None:
        raise RuntimeError(f"pgbench has failed: {output!r}")
    return float(found[1])


async def measure_case(case: str, cluster: DemoCluster) -> None:
    await await_quiet_machine()
    figures: dict[str, Any] = {"case": case, "commits a second": await run_pgbench(cluster, SECONDS)}
    clock = SystemClock()
    workload = DirectWorkload({name: cluster.conninfo(name) for name in DATABASES}, clients=8, clock=clock)
    async with workload:
        await workload.create_tables()
        workload.start()
        stage = ScenarioStage(cluster, workload, clock, lambda _: None)
        for name, fault in (("switchover", faults.SWITCHOVER), ("kill", faults.KILL), ("power", faults.POWER)):
            result = await run_scenario(fault, stage)
            figures[name] = result.write_gap_s
        await workload.stop()
    async with await psycopg.AsyncConnection.connect(cluster.conninfo(await find_primary(cluster))) as session:
        await session.execute("DROP OWNED BY app")
    print(json.dumps(figures), flush=True)


async def measure_cluster() -> None:
    lab = LoopbackLab((*DATABASES, WITNESS))
    async with lab, DemoCluster(lab, BIN, guards={"crashes_max": 100}) as cluster:
        await cluster.start()
        await cluster.make_database()
        await measure_case("healthy witness", cluster)
        cluster.find_process(WITNESS, "wal").send_signal(signal.SIGSTOP)
        await measure_case("hung witness", cluster)
        async with make_witness_distant(cluster):
            await measure_case("witness at 100 ms", cluster)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    asyncio.run(measure_cluster())
