"""Operating the proxy process: reloads, metrics, a graceful stop, and a takeover."""

import asyncio
import os
import re
import signal
import socket
import time
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import psycopg
import pytest
import pytest_asyncio
from prometheus_client.parser import text_string_to_metric_families

from bench.harness.ports import free_port
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.proxy.process_takeover_protocol import peer_pid_and_uid, takeover_socket_path
from tests.failure_logs import logs_below
from tests.integration.live_cluster import BIN, SLOW_DETECTION, Live, needs_servers
from tests.integration.server_dirs import with_logs
from tests.wait import WAIT_S, until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(120),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]

Link = psycopg.AsyncConnection[tuple[object, ...]]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def here() -> AsyncIterator[Live]:
    """A cluster and a proxy. They run on loopback, so that the test can reach their ports."""
    async with (
        with_logs(LoopbackLab((*NODES, APP))) as lab,
        DemoCluster(lab, BIN, timing=SLOW_DETECTION) as cluster,
    ):
        toml = cluster.directory / "app.toml"
        port, metrics = free_port(), free_port()
        toml.write_text(toml.read_text().replace("[proxy]", f"[proxy]\nport = {port}\nmetrics_port = {metrics}"))
        await cluster.start()
        await cluster.make_database()
        yield Live(cluster, lab, cluster.write_operator_toml())


def setting(here: Live, name: str) -> int:
    toml = (here.cluster.directory / "app.toml").read_text()
    (line,) = [each for each in toml.splitlines() if each.startswith(f"{name} = ")]
    return int(line.partition("=")[2])


async def connect(here: Live, dbname: str = "ledger") -> Link:
    conninfo = here.cluster.proxy_conninfo().replace("port=6432", f"port={setting(here, 'port')}")
    return await psycopg.AsyncConnection.connect(conninfo, autocommit=True)


def proxy_pid(here: Live) -> int:
    return here.pid(APP, "proxy")


async def test_a_failed_test_would_keep_the_log_of_each_process(here: Live) -> None:
    kept = {str(path) for path in logs_below(here.cluster.directory)}
    of_a_database = (
        "agent.log",
        "fence.log",
        "etcd.log",
        "state/postgres.log",
        "state/journal.jsonl",
    )
    assert kept >= {f"{node}/{log}" for node in ("ams", "fra") for log in of_a_database}
    assert kept >= {"wit/agent.log", "wit/etcd.log", f"{APP}/proxy.log"}


async def test_metrics_tell_what_clients_did(here: Live) -> None:
    term = (await here.whole()).state.term
    async with await connect(here) as link:
        for _ in range(7):
            await link.execute("SELECT 1")
        url = f"http://127.0.0.1:{setting(here, 'metrics_port')}/metrics"
        with await asyncio.to_thread(urllib.request.urlopen, url) as answer:
            text = answer.read().decode()
    samples = {
        (sample.name, sample.labels.get("database", ""), sample.labels.get("le", "")): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
    assert samples["flightmode_proxy_has_primary", "", ""] == 1
    assert samples["flightmode_proxy_term", "", ""] == term
    assert samples["flightmode_proxy_queries_total", "ledger", ""] >= 7
    assert samples["flightmode_proxy_logins_total", "", ""] >= 1
    whole = samples["flightmode_proxy_transaction_seconds_bucket", "ledger", "+Inf"]
    assert whole == samples["flightmode_proxy_transaction_seconds_count", "ledger", ""] >= 7


@asynccontextmanager
async def changed(here: Live) -> AsyncIterator[Callable[[str, str], Awaitable[None]]]:
    """Yield a function that replaces a pattern in the proxy's original file, and reloads it.

    The original file is reloaded at the end, even if the test fails.
    """
    toml = here.cluster.directory / "app.toml"
    before = toml.read_text()

    async def give(text: str) -> None:
        count = times_read(here)
        toml.write_text(text)
        os.kill(proxy_pid(here), signal.SIGHUP)
        await until(lambda: times_read(here) > count, "the file to be read")

    try:
        yield lambda pattern, by: give(re.sub(pattern, by, before))
    finally:
        await give(before)


def times_read(here: Live) -> int:
    """Count the reloads, including those that failed."""
    return len(re.findall("the settings were (?:not )?reloaded", here.log(APP, "proxy")))


async def test_settings_that_are_read_again_drop_no_client(here: Live) -> None:
    async def is_full() -> bool:
        try:
            await (await connect(here)).close()
        except psycopg.OperationalError as wrong:
            return "max_clients is 1" in str(wrong)
        return False

    async def is_open() -> bool:
        return not await is_full()

    async with await connect(here) as link:
        await link.execute("SELECT 1")
        async with changed(here) as change:
            await change(r"\[proxy\]", "[proxy]\nmax_clients = 1")
            await until(is_full, "the new limit to hold")
            await link.execute("SELECT 1")
            await change(r"\[proxy\]", "[proxy]\nmax_clients = nonsense")
            assert "were not reloaded" in here.log(APP, "proxy"), "the mistake is logged"
            assert await is_full(), "and changes nothing"
            await link.execute("SELECT 1")
        await until(is_open, "the old limit to hold again")
        await link.execute("SELECT 1")


async def test_the_way_to_the_store_is_read_again_too(here: Live) -> None:
    """Otherwise a proxy would keep asking nodes that have been replaced."""

    def is_answered() -> bool:
        """Only the latest log line counts: the store may have been briefly silent before."""
        log = here.log(APP, "proxy")
        return log.rfind("the store answers") > log.rfind("the store does not answer")

    async with changed(here) as change:
        ports = f"api_port = {free_port()}\netcd_client_port = {free_port()}"
        elsewhere = f'kind = "\\1"\n{ports}'
        await change(r'kind = "(database|witness)"', elsewhere)
        await until(lambda: not is_answered(), "nobody to answer there")
        async with await connect(here) as link:
            await link.execute("SELECT 1")
        await change(r"\[proxy\]", "[proxy]\nshards = 2")
        await until(is_answered, "the store to be found again")
        assert "proxy.shards" in here.log(APP, "proxy"), "what needs a new start is named"


async def is_shut(here: Live) -> bool:
    try:
        await (await connect(here)).close()
    except psycopg.OperationalError:
        return True
    return False


@asynccontextmanager
async def followed(here: Live) -> AsyncIterator[None]:
    """Start a new proxy for the next test when the block ends, even if this test fails."""
    try:
        yield
    finally:
        process = await here.cluster.start_proxy(take_over=True)
        await until(lambda: heirs_pid(here) == process.pid, "the next proxy to serve")


@pytest.mark.timing
async def test_a_proxy_that_is_told_to_end_cuts_no_transaction_off(here: Live) -> None:
    process = here.cluster.find_process(APP, "proxy")
    async with followed(here), await connect(here) as idle, await connect(here) as busy:
        await busy.execute("BEGIN")
        await busy.execute("CREATE TABLE IF NOT EXISTS ended (n int)")
        process.send_signal(signal.SIGTERM)
        await until(partial(is_shut, here), "nobody to be let in")
        assert process.returncode is None, "it waits for the transaction"
        await busy.execute("INSERT INTO ended VALUES (1)")
        await busy.execute("COMMIT")
        began_s = time.monotonic()
        async with asyncio.timeout(9):
            assert await process.wait() == 0
        assert time.monotonic() - began_s < 8
        for link in (idle, busy):
            with pytest.raises(psycopg.OperationalError):
                await link.execute("SELECT 1")
    async with await connect(here) as again:
        cursor = await again.execute("SELECT n FROM ended")
        assert await cursor.fetchall() == [(1,)]


async def keeps_writing(here: Live, told: asyncio.Event) -> int:
    """Write on one connection until `told` is set. Return the number of rows."""
    count = 0
    async with await connect(here) as link:
        while not told.is_set():
            await link.execute("INSERT INTO handed VALUES (%s)", (count,))
            count += 1
    return count


async def handed(link: Link) -> int:
    """Count the rows that have been written."""
    row = await (await link.execute("SELECT count(*) FROM handed")).fetchone()
    assert row is not None
    return int(str(row[0]))


async def keeps_coming(here: Live, told: asyncio.Event) -> int:
    """Write each row on a new connection until `told` is set. Return the number of rows."""
    count = 0
    while not told.is_set():
        async with await connect(here) as link:
            await link.execute("INSERT INTO handed VALUES (%s)", (-1,))
        count += 1
    return count


def heirs_pid(here: Live) -> int:
    """Return the pid of the proxy that offers a takeover now, or 0 if none does."""
    place = takeover_socket_path(here.home(APP) / "run")
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
        try:
            link.connect(str(place))
        except ConnectionRefusedError, FileNotFoundError:
            return 0
        return peer_pid_and_uid(link)[0]


async def hand_over(here: Live, how: str, busy: Link) -> int:
    """Replace the proxy while clients write, and `busy` is in a transaction.

    Return the number of rows that the other clients wrote.
    """
    old, told = here.cluster.find_process(APP, "proxy"), asyncio.Event()
    # A proxy that has just started does not offer a takeover yet.
    await until(lambda: heirs_pid(here) == old.pid, "the proxy to be ready for an heir")
    async with asyncio.TaskGroup() as tasks:
        writers = [tasks.create_task(keeps_writing(here, told)) for _ in range(4)]
        comers = [tasks.create_task(keeps_coming(here, told)) for _ in range(2)]
        if how == "by a signal":
            os.kill(old.pid, signal.SIGUSR2)
        else:
            await here.cluster.start_proxy(take_over=True)
        await until(lambda: heirs_pid(here) not in (0, old.pid), "another process to listen")
        async with await connect(here) as link:
            had = await handed(link)

            async def goes_on() -> bool:
                return await handed(link) > had + 20

            await until(goes_on, "traffic through the new one alone, beside the old one's rest")
        assert old.returncode is None, "it has a client in a transaction"
        await busy.execute("INSERT INTO handed VALUES (-2)")
        await busy.execute("COMMIT")
        async with asyncio.timeout(WAIT_S):
            assert await old.wait() == 0
        told.set()
    wrote = sum([await task for task in writers])
    came = sum([await task for task in comers])
    assert wrote > 0
    assert came > 0
    return wrote + came


@pytest.mark.parametrize("how", ["a new process is started", "by a signal"])
async def test_a_proxy_is_replaced_and_nobody_between_transactions_notices(here: Live, how: str) -> None:
    async with followed(here), AsyncExitStack() as stack:
        idle = [await stack.enter_async_context(await connect(here)) for _ in range(20)]
        for number, link in enumerate(idle):
            await link.execute(f"SET application_name = 'idle{number}'".encode())
        busy = await stack.enter_async_context(await connect(here))
        await busy.execute("CREATE TABLE IF NOT EXISTS handed (n int)")
        await busy.execute("TRUNCATE handed")
        await busy.execute("BEGIN")
        await busy.execute("INSERT INTO handed VALUES (-2)")
        others = await hand_over(here, how, busy)
        for number, link in enumerate(idle):
            cursor = await link.execute("SHOW application_name")
            assert await cursor.fetchone() == (f"idle{number}",)
        cursor = await busy.execute("SELECT count(*) FROM handed")
        assert await cursor.fetchone() == (others + 2,)
