"""`flightmode queries`, through the API's routes, on real servers."""

import asyncio
import json
import signal
import ssl
import time
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from starlette.applications import Starlette

from flightmode.api.routes.audit_log import read_audit_entries
from flightmode.api.server.auth import AccessControl
from flightmode.cli.commands import queries as command
from flightmode.errors import NodeUnreachable, NotConfirmed, RequestRefused, RequestUnfinished, RequestWrong
from flightmode.first_aid.choose_remedies import choose_remedies
from flightmode.model.postgres.statement_costs import CostPeriod, CostPeriods
from flightmode.model.postgres_tuning import add_tuned_settings
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.parts.queries.api.routes import QuerySources
from flightmode.parts.queries.cost_file import CostFile
from flightmode.parts.queries.steward.cost_recorder import CostRecorder
from flightmode.parts.staging.postgres.demote_superuser_objects import CREATE_OWNER, demote_objects
from flightmode.store import codec
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.integration.client_sessions_setup import clients_of
from tests.integration.dump_setup import stalled_dump
from tests.integration.postgres_replication_setup import detached, promoted
from tests.integration.postgres_server import Machine, Node
from tests.unit.api.app_setup import NAMES, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import call
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ACCESS = AccessControl(None, NAMES)


class Operator(ClusterClient):
    """Types the command, whose requests go to APIs in this process.  A node without one does not answer."""

    def __init__(self, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        super().__init__({}, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        self.directory = directory
        self.capsys = capsys
        self.store = MemoryStore(MemoryCluster())
        self.apps: dict[str, Starlette | None] = {"wit": make_app(Face(), self.store, "main", ACCESS)}

    @property
    def nodes(self) -> Sequence[str]:
        return tuple(self.apps)

    def add_node(self, node: Node) -> CostFile:
        file = CostFile(self.directory / node.config.name / "costs.sqlite")
        sources = QuerySources(node.config.name, lambda: node.config, file)
        self.apps[node.config.name] = make_app(Face(), self.store, "main", ACCESS, queries=sources)
        return file

    async def _send_request(self, method: str, node: str, path: str, body: object) -> NodeResponse:
        app = self.apps[node]
        if app is None:
            raise NodeUnreachable(f"{node} does not answer")
        path, _, query = path.partition("?")
        reply = await call(app, method, path, body, query=query, certificate="operator")
        return NodeResponse(node, reply.status, reply.json)

    async def types(self, **options: Any) -> str:
        self.capsys.readouterr()
        await asyncio.to_thread(command.queries, **options)
        return self.capsys.readouterr().out

    async def find_session(self, pid: int) -> Any:
        sessions = (await self.get("ams", "/queries")).body["sessions"]
        return next(session for session in sessions if session["pid"] == pid)


@pytest.fixture
def operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Operator:
    client = Operator(tmp_path, capsys)
    monkeypatch.setattr(command, "operator_client", lambda *_: client)
    monkeypatch.setattr(command, "load_cluster_dir", lambda _: SimpleNamespace(find_operator_cert=lambda *_: None))
    monkeypatch.setattr("typer.confirm", lambda *_, **__: False)
    return client


async def wait_for_event(node: Node, pid: int, event: str) -> None:
    await until(
        lambda: node.sql("SELECT 1 FROM pg_stat_activity WHERE pid = %s AND wait_event = %s", pid, event), event
    )


async def test_a_lock_queue_is_shown_and_cleared(machine: Machine, operator: Operator) -> None:
    ams = await machine.primary()
    operator.add_node(ams)
    await ams.sql("CREATE TABLE orders AS SELECT 1 AS id")
    async with clients_of(ams) as clients:
        idle = await clients.connect()
        holder = await clients.connect("BEGIN", 'UPDATE orders AS "[red]\x1b[2J" SET id = 918273645')
        holder_pid = holder.info.backend_pid
        altering_pid, altering = await clients.waits("ALTER TABLE orders ADD note text DEFAULT 'secret'")

        text = await operator.types()
        assert f"blocks {altering_pid}" in text.splitlines()[2]
        assert f"blocked by {holder_pid}" in text
        assert '"[red]\\x1b[2J" SET id = ?' in text
        listing = await operator.types(json=True)
        assert [row["pid"] for row in json.loads(listing)["nodes"]["ams"]["sessions"]] == [holder_pid, altering_pid]
        assert not any(value in text + listing for value in ("secret", "918273645", "\x1b"))

        with pytest.raises(NotConfirmed):
            await operator.types(cancel=altering_pid)
        with pytest.raises(RequestRefused, match="no statement to cancel"):
            await operator.types(cancel=holder_pid, yes=True)
        with pytest.raises(RequestWrong, match="is idle or has ended"):
            await operator.types(terminate=idle.info.backend_pid, yes=True)
        operator.apps["fra"] = None
        with pytest.raises(RequestWrong, match="fra could not be asked"):
            await operator.types(cancel=altering_pid, yes=True)
        del operator.apps["fra"]
        assert not altering.done()

        assert "has stopped" in await operator.types(cancel=altering_pid, yes=True)
        with pytest.raises(psycopg.errors.QueryCanceled):
            await altering
        assert json.loads(await operator.types(terminate=holder_pid, yes=True, json=True))["outcome"] == "done"
        assert await ams.sql("UPDATE orders SET id = id RETURNING id") == [(1,)]
    assert {(entry.who, entry.what) for entry in await read_audit_entries(operator.store, "main")} == {
        ("operator", f"queries --cancel {altering_pid} --node ams"),
        ("operator", f"queries --terminate {holder_pid} --node ams"),
    }


async def test_the_node_itself_spares_other_work_its_own_sessions_and_commits(
    machine: Machine, operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    ams = await machine.primary()
    operator.add_node(ams)
    await ams.sql("CREATE TABLE orders AS SELECT 1 AS id")

    async def stop(session: Any, action: str) -> str:
        began_us = session["statement_us" if action == "cancel" else "transaction_us"]
        body = {"pid": session["pid"], "action": action, "began_us": began_us}
        return str((await operator.post_to("ams", "/queries/stop", body)).body["outcome"])

    async with clients_of(ams) as clients:
        pooled = await clients.connect("BEGIN")
        earlier = await operator.find_session(pooled.info.backend_pid)
        await pooled.execute("COMMIT")
        await pooled.execute("BEGIN")
        assert await stop(earlier, "terminate") == "needless"

        for name in ("flightmode", "flightmode-jobs", "pgBackRest [backup]"):
            await pooled.execute("SELECT set_config('application_name', %s, false)", (name,))
            with pytest.raises(RequestRefused, match="belongs to"):
                await stop(await operator.find_session(pooled.info.backend_pid), "terminate")

        writer = await clients.connect("BEGIN", "INSERT INTO orders VALUES (2)")
        writer_pid = writer.info.backend_pid
        writing = asyncio.create_task(writer.execute("SELECT pg_sleep(60)"))
        await wait_for_event(ams, writer_pid, "PgSleep")
        with pytest.raises(RequestRefused, match="is writing"):
            await stop(await operator.find_session(writer_pid), "cancel")
        with monkeypatch.context() as patch:
            # As if its first write came between the check and the signal.
            patch.setattr("flightmode.parts.queries.postgres.sessions.check_may_stop", lambda *_: None)
            with pytest.raises(RequestRefused, match="has just begun to write"):
                await stop(await operator.find_session(writer_pid), "cancel")
        (backend,) = (process for process in ams.living() if process.pid == writer_pid)
        backend.suspend()
        try:
            with pytest.raises(RequestUnfinished, match="not seen to stop"):
                await operator.types(terminate=writer_pid, yes=True)
        finally:
            backend.resume()
        with pytest.raises(psycopg.errors.AdminShutdown):
            await writing

        await ams.server.set_sync_names(("fra",))
        await until(lambda: ams.sql("SELECT 1 WHERE current_setting('synchronous_standby_names') <> ''"), "it waits")
        committer = await clients.connect()
        committing = asyncio.create_task(committer.execute("INSERT INTO orders VALUES (3)"))
        await wait_for_event(ams, committer.info.backend_pid, "SyncRep")
        for action in ("cancel", "terminate"):
            with pytest.raises(RequestRefused, match="waits for its standby"):
                await stop(await operator.find_session(committer.info.backend_pid), action)
        assert not committing.done()
        await ams.server.set_sync_names(())
        await committing


@pytest.mark.parametrize(("options", "sessions"), [((), 1), (("--jobs=2",), 3), (("--jobs=2", "--inserts"), 3)])
async def test_a_dump_with_another_name_is_spared_by_the_command_and_by_first_aid(
    machine: Machine, operator: Operator, tmp_path: Path, options: tuple[str, ...], sessions: int
) -> None:
    ams = await machine.primary()
    operator.add_node(ams)
    await ams.sql("CREATE ROLE shop; GRANT pg_read_all_stats TO shop; GRANT CREATE ON SCHEMA public TO shop")
    conninfo = f"host={ams.config.socket_dir} port={ams.config.port} user=postgres options=-crole=shop"
    async with clients_of(ams) as clients:
        async with stalled_dump(ams.config.bin_dir, conninfo, tmp_path, *options, name="shop"):
            dump_pids = {
                pid for (pid,) in await ams.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'shop'")
            }
            assert len(dump_pids) == sessions
            leak = await clients.connect("SET application_name = shop", "BEGIN", "TABLE information_schema.columns")
            read_only_pids = await clients.sessions.list_read_only_pids()
            assert leak.info.backend_pid in read_only_pids
            assert not dump_pids & read_only_pids
            for pid in dump_pids:
                with pytest.raises(RequestRefused, match="a backup or maintenance tool"):
                    await operator.types(terminate=pid, yes=True)
            _, altering = await clients.waits("ALTER TABLE gated ADD note text")
            assert choose_remedies(await clients.later(1)) == ()
        await altering


async def test_the_costs_of_a_period_outlive_the_primary(machine: Machine, operator: Operator) -> None:
    tuned = tuple(add_tuned_settings({}).items())
    ams = await machine.primary(parameters=tuned)
    fra = await machine.standby("fra", ams, parameters=tuned)
    wall_s = time.time() - 3600

    async def fetch_periods(peer: str, after_wall_s: float) -> Sequence[CostPeriod]:
        if operator.apps[peer] is None:
            return ()
        response = await operator.get(peer, f"/queries/periods?since={after_wall_s!r}")
        return codec.from_data(CostPeriods, response.body).periods

    recorders = [
        CostRecorder(node.config.name, node.config, operator.add_node(node), [peer], fetch_periods, lambda: wall_s)
        for node, peer in ((ams, "fra"), (fra, "ams"))
    ]

    async def pass_minutes(minutes: int) -> None:
        nonlocal wall_s
        wall_s += 60 * minutes
        for recorder in recorders:
            await recorder.work()

    async def count_sleeps(since: str) -> list[int]:
        statements = json.loads(await operator.types(since=since, json=True))["statements"]
        return [cost["calls"] for cost in statements[:1] if "pg_sleep" in cost["statement"]]

    sleep = "SELECT pg_sleep(0.2), 'secret'"
    await ams.sql(sleep)
    await pass_minutes(1)
    assert "Nothing was recorded" in await operator.types(since="2h")
    await ams.sql(sleep)
    await ams.sql(sleep)
    await pass_minutes(1)
    await pass_minutes(1)
    assert await count_sleeps("2h") == [2], "the copy on the standby does not count again"
    assert "fra (standby)" in await operator.types()

    await detached(fra)
    await ams.stop(signal.SIGKILL)
    operator.apps["ams"] = None
    await promoted(fra)
    await pass_minutes(40)
    await fra.sql(sleep)
    await pass_minutes(1)
    assert await count_sleeps("2h") == [3]
    assert await count_sleeps("30m") == [1]
    text = await operator.types(since="2h")
    assert ("ams recorded 2 min" in text, "3 calls" in text, "secret" in text) == (True, True, False)
    for recorder in recorders:
        await recorder.close()


async def test_a_minute_without_statements_writes_nothing_and_costs_nothing(machine: Machine, tmp_path: Path) -> None:
    ams = await machine.primary(parameters=tuple(add_tuned_settings({"autovacuum": "off"}).items()))
    file = CostFile(tmp_path / "costs.sqlite")
    wall_s = time.time()

    async def fetch_periods(_peer: str, _after_wall_s: float) -> Sequence[CostPeriod]:
        return ()

    recorder = CostRecorder("ams", ams.config, file, [], fetch_periods, lambda: wall_s)

    async def count_sleeps_after_a_minute() -> int:
        nonlocal wall_s
        wall_s += 60
        await recorder.work()
        costs = (cost for period in file.sum_periods(0) for cost in period.statements)
        return sum(cost.calls for cost in costs if "pg_sleep" in cost.statement)

    async def sleep_in_shop(role: str) -> None:
        address = f"host={ams.config.socket_dir} port={ams.config.port} user=postgres dbname=shop"
        async with await psycopg.AsyncConnection.connect(address, options=f"-c role={role}") as link:
            await link.execute("SELECT pg_sleep(0.01)")

    await ams.sql("CREATE EXTENSION pg_stat_statements; CREATE ROLE analyst")
    await ams.sql("CREATE DATABASE shop")
    try:
        await recorder.work()
        ((first_xid,),) = await ams.sql("SELECT txid_current()")
        await sleep_in_shop("postgres")
        await sleep_in_shop("analyst")
        assert await count_sleeps_after_a_minute() == 2
        assert await ams.sql("SELECT txid_current()") == [(first_xid + 1,)], "the archive would not see an idle server"

        await ams.sql("SELECT pg_stat_statements_reset('analyst'::regrole)")
        assert await count_sleeps_after_a_minute() == 2, "the entry of one role is gone, as after an eviction"
        await ams.sql("ALTER DATABASE shop RENAME TO old_shop")
        assert await count_sleeps_after_a_minute() == 2
        await ams.sql("DROP DATABASE old_shop")
        assert await count_sleeps_after_a_minute() == 2

        await ams.sql("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE query ~ '^SELECT oid, dat'")
        await ams.sql("SELECT pg_sleep(0.01)")
        assert await count_sleeps_after_a_minute() == 2
        assert await count_sleeps_after_a_minute() == 3, "it has connected again"

        await ams.sql(CREATE_OWNER)
        assert await demote_objects(ams.config, "postgres") == set(), "a staging copy does not warn of its function"
    finally:
        await recorder.close()
