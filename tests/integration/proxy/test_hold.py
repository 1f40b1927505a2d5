"""Each client sees a failover as the table in rust/pooler/src/hold.rs says.

There are two real servers. The primary is killed, goes silent, or is shut down. The test then
promotes the standby and tells the proxy, as the node's agent would.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field

import psycopg
import pytest
from psycopg.pq import ExecStatus

from bench.pooling.hold_setup import dropping
from tests.integration.proxy import frames
from tests.integration.proxy.frames import query, words
from tests.integration.proxy.hold_setup import Connection, Stage, stage
from tests.wait import WAIT_S, until_blocking

pytestmark = pytest.mark.integration
# The view hides pg_sleep, which would make the proxy take this statement for a write.
LONG_READ = "SELECT count(*) FROM slow WHERE n > 0"
LONG_WRITE = f"INSERT INTO told SELECT 'write' FROM ({LONG_READ}) AS s"


@dataclass
class Scene:
    """The state that the clients of one failover share."""

    stage: Stage
    ready: int = 0
    struck: asyncio.Event = field(default_factory=asyncio.Event)
    promoted: asyncio.Event = field(default_factory=asyncio.Event)

    async def in_state(self) -> None:
        """Report that this client is ready, and wait for the fault."""
        self.ready += 1
        await self.struck.wait()


Act = Callable[[Scene, Connection], Awaitable[None]]


async def refusal(connection: Connection, sql: str) -> str | None:
    with pytest.raises(psycopg.Error) as caught:
        await connection.execute(sql.encode())
    assert not connection.closed, f"{sql}: {caught.value}"
    return caught.value.sqlstate


async def value(connection: Connection, sql: str, params: tuple[object, ...] = ()) -> object:
    row = await (await connection.execute(sql.encode(), params or None)).fetchone()
    return row[0] if row else None


def status(connection: Connection) -> str:
    return connection.info.transaction_status.name


# ------------------------------------------------------------------ the clients


async def idle(scene: Scene, connection: Connection) -> None:
    """An idle client is held, and then answered by the new primary."""
    await scene.in_state()
    await connection.execute("INSERT INTO told VALUES ('idle')")


async def new(scene: Scene, _: Connection) -> None:
    """A new client logs in at once. The new primary answers its statement."""
    await scene.in_state()
    async with await scene.stage.connect() as connection:
        await connection.execute("INSERT INTO told VALUES ('new')")


async def in_transaction(scene: Scene, connection: Connection) -> None:
    """An open transaction gets 40001 once, and stays failed until its ROLLBACK."""
    await connection.execute("BEGIN")
    await connection.execute("INSERT INTO told VALUES ('transaction')")
    await scene.in_state()
    await scene.promoted.wait()
    assert await refusal(connection, "INSERT INTO told VALUES ('transaction')") == "40001"
    assert status(connection) == "INERROR"
    assert await refusal(connection, "SELECT 1") == "25P02"
    assert status(connection) == "INERROR"
    await connection.execute("ROLLBACK")
    assert status(connection) == "IDLE"


async def commit_afterwards(scene: Scene, connection: Connection) -> None:
    """A COMMIT that is sent after the fault fails."""
    await connection.execute("BEGIN")
    await connection.execute("INSERT INTO told VALUES ('afterwards')")
    await scene.in_state()
    await scene.promoted.wait()
    assert await refusal(connection, "COMMIT") == "40001"
    assert status(connection) == "IDLE"


async def write_in_flight(scene: Scene, connection: Connection) -> None:
    scene.ready += 1
    await connection.execute(LONG_WRITE.encode())
    assert status(connection) == "IDLE"


async def read_in_flight(scene: Scene, connection: Connection) -> None:
    """A read in flight is rerun and gives the right result. The client can write afterwards."""
    scene.ready += 1
    assert await value(connection, LONG_READ) == 8000
    await connection.execute("INSERT INTO told VALUES ('behind the read')")


async def commit_in_flight(scene: Scene, connection: Connection) -> None:
    await connection.execute("BEGIN")
    await connection.execute("SET LOCAL synchronous_commit = on")
    await connection.execute("INSERT INTO told VALUES ('commit')")
    scene.ready += 1
    assert (await connection.execute("COMMIT")).statusmessage == "COMMIT"
    assert status(connection) == "IDLE"


async def waiting(scene: Scene, connection: Connection) -> None:
    """This client is waiting for a server when the fault happens."""
    scene.ready += 1
    await connection.execute("INSERT INTO told VALUES ('waiting')")


IN_FLIGHT = (in_transaction, commit_afterwards, write_in_flight, read_in_flight, commit_in_flight)
CLIENTS: tuple[Act, ...] = (idle, new, *IN_FLIGHT, waiting)
"""In the order of their setup.  The waiting client comes last, when the pool is full."""


async def client(scene: Scene, act: Act) -> None:
    """Run one client's part. Afterwards its connection must work, and have its settings."""
    async with await scene.stage.connect() as connection:
        await act(scene, connection)
        await scene.promoted.wait()
        assert await value(connection, "SELECT pg_is_in_recovery()") is False
        assert await value(connection, "SHOW application_name") == "mine"


@asynccontextmanager
async def clients(scene: Scene) -> AsyncIterator[None]:
    """Bring all clients into their states. On exit, wait for them to pass their checks."""
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        for count, act in enumerate(CLIENTS, 1):
            group.create_task(client(scene, act), name=act.__name__)
            name = act.__name__
            await asyncio.to_thread(until_blocking, lambda count=count: scene.ready >= count, name)
        stage = scene.stage
        for text in (LONG_READ, LONG_WRITE, "COMMIT"):
            await asyncio.to_thread(until_blocking, lambda text=text: stage.running(text) == 1, text)
        await asyncio.to_thread(until_blocking, lambda: stage.counted("commit"), "the standby has the commit")
        yield


FAULTS = {
    "killed": Stage.kill,
    "frozen": Stage.vanish,
    "cut_off": lambda _: None,
    "handed_over": Stage.hand_over,
}


def is_held(made: Stage, fault: str) -> bool:
    """Whether the idle, new and waiting clients are held, and the others have seen the fault.

    If the server has only gone silent, no client can have seen it yet.
    """
    if fault in ("killed", "handed_over"):
        held = {"idle", "new", "waiting", "the read", "the write", "the commit"}
        return made.waiting() >= len(held) and not made.open_at("ams")
    # After seconds of silence the read is held too, so a late check finds one more.
    return made.waiting() >= len({"idle", "new", "waiting"})


@pytest.mark.slow_but_first
@pytest.mark.parametrize("fault", FAULTS)
async def test_a_failover_is_as_the_table_says_for_every_client(fault: str):
    with stage() as made:
        scene = Scene(made)
        port = made.servers["ams"].port
        cut = dropping(port) if fault == "cut_off" else nullcontext()
        async with clients(scene):
            with cut:
                await asyncio.to_thread(FAULTS[fault], made)
                scene.struck.set()
                await asyncio.to_thread(until_blocking, lambda: is_held(made, fault), "all are held")
                await asyncio.to_thread(made.promote)
                # Until the proxy has heard of it, a COMMIT goes to a server that is only silent.
                await asyncio.to_thread(until_blocking, lambda: made.counted("idle"), "served", equals=1)
                scene.promoted.set()
        assert {made.counted(who) for who in ("idle", "new", "waiting", "write", "commit")} == {1}
        assert {made.counted(who) for who in ("transaction", "afterwards")} == {0}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["fast", "immediate"])
async def test_a_read_in_flight_runs_again_when_its_server_says_goodbye(how: str):
    """The proxy is not told of the shutdown.

    A server that stops sends its buffered row description, and then its last error or warning.
    """
    with stage() as made:
        async with await made.connect() as simple, await made.connect() as extended:
            reads = [
                asyncio.create_task(value(simple, LONG_READ)),
                asyncio.create_task(value(extended, LONG_READ + " AND n > %s", (0,))),
            ]
            await asyncio.to_thread(until_blocking, lambda: made.running(LONG_READ), "both", equals=2)
            await asyncio.to_thread(made.servers["ams"].stop, immediate=how == "immediate")
            await asyncio.to_thread(made.promote)
            assert await asyncio.gather(*reads) == [8000] * 2


async def test_what_only_looks_like_a_read_does_not_write_twice():
    """A SELECT writes through a view. The write commits, and its answer is lost."""
    with stage() as made:
        made.servers["ams"].sql(
            "CREATE FUNCTION noted() RETURNS text LANGUAGE sql AS 'INSERT INTO told VALUES (''view'') RETURNING who'",
            "CREATE VIEW noting AS SELECT noted() AS who",
        )
        async with await made.connect() as connection:
            await connection.execute("SET synchronous_commit = on")
            lost = asyncio.create_task(refusal(connection, "SELECT who FROM noting"))
            await asyncio.to_thread(until_blocking, lambda: made.counted("view"), "copied", equals=1)
            await asyncio.to_thread(until_blocking, made.unconfirmed, "its commit waits for a standby", equals=1)
            await asyncio.to_thread(made.kill)
            await asyncio.to_thread(made.promote)
            assert await asyncio.wait_for(lost, WAIT_S) == "08007"
            assert made.counted("view") == 1
            await connection.execute("SET synchronous_commit = local")
            await connection.execute("INSERT INTO told VALUES ('after')")
        assert made.counted("after") == 1


@pytest.mark.slow
async def test_what_is_sent_behind_a_read_that_runs_again_may_write():
    """The rerun is read-only, so a pipelined write must wait until it has finished."""
    with stage() as made:
        async with await made.connect() as connection:
            wire = connection.pgconn
            wire.enter_pipeline_mode()
            wire.send_query_params(LONG_READ.encode(), None)
            wire.pipeline_sync()
            await asyncio.to_thread(until_blocking, lambda: made.running(LONG_READ), "the read", equals=1)
            await asyncio.to_thread(made.kill)
            await asyncio.to_thread(until_blocking, made.waiting, "it is held", equals=1)
            wire.send_query_params(b"INSERT INTO told VALUES ('behind')", None)
            wire.pipeline_sync()
            await asyncio.to_thread(made.promote)
            told = [await asyncio.to_thread(wire.get_result) for _ in range(6)]
            states = [None if one is None else ExecStatus(one.status).name for one in told]
            assert states == [
                "TUPLES_OK",
                None,
                "PIPELINE_SYNC",
                "COMMAND_OK",
                None,
                "PIPELINE_SYNC",
            ]
            wire.exit_pipeline_mode()
            assert await value(connection, "SHOW default_transaction_read_only") == "off"
        assert made.counted("behind") == 1


@pytest.mark.timing
async def test_a_vanished_host_is_noticed_without_any_news():
    with stage() as made:
        async with await made.connect() as connection:
            await connection.execute("SELECT 1")
            with dropping(made.servers["ams"].port):
                began_s = time.monotonic()
                write = asyncio.create_task(connection.execute("INSERT INTO told VALUES ('held')"))
                await asyncio.to_thread(until_blocking, made.waiting, "it is held")
                assert time.monotonic() - began_s < 8
            made.servers["ams"].sql("ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
            await asyncio.wait_for(write, WAIT_S)


@pytest.mark.timing
async def test_a_budget_that_is_over_keeps_the_connection():
    with stage(hold_for_s=2) as made:
        async with (
            await made.connect() as idle,
            await made.connect() as open_one,
            await made.connect() as reader,
        ):
            await idle.execute("SELECT 1")
            await open_one.execute("BEGIN")
            await open_one.execute("INSERT INTO told VALUES ('open')")
            read = asyncio.create_task(refusal(reader, LONG_READ))
            await asyncio.to_thread(until_blocking, lambda: made.running(LONG_READ), "the read", equals=1)
            await asyncio.to_thread(made.kill)
            began_s = time.monotonic()
            assert await refusal(idle, "INSERT INTO told VALUES ('idle')") == "57P03"
            assert 1.5 < time.monotonic() - began_s < 6
            assert await read == "08006", "it had been sent to a server once"
            assert await refusal(open_one, "COMMIT") == "40001", "that needs no server"
            async with await made.connect() as late:
                assert await refusal(late, "SELECT 1") == "57P03"
                await asyncio.to_thread(made.promote_whole)
                for connection in (idle, open_one, reader, late):
                    await connection.execute("INSERT INTO told VALUES ('after')")
        assert made.counted("after") == 4
        assert made.counted("open") == 0


@pytest.mark.timing
def test_what_was_sent_behind_a_begin_that_nobody_took_is_not_carried_out_alone():
    with stage(hold_for_s=1) as made, frames.client(made.proxy.port) as wire:
        made.kill()
        values = [f"INSERT INTO told VALUES ('{each}')" for each in ("first", "second")]
        wire.send(*map(query, ("BEGIN", *values, "COMMIT")))
        assert words(wire.until_ready()) == ["57P03", "E"]
        made.promote_whole()
        answers = [words(wire.until_ready()) for _ in range(3)]
        assert answers == [["25P02", "E"], ["25P02", "E"], ["ROLLBACK", "I"]]
        assert wire.ask(query("SELECT count(*) FROM told"))[1] == "0"


@pytest.mark.slow
async def test_a_statement_that_is_held_can_be_cancelled():
    with stage() as made:
        async with await made.connect() as connection:
            await connection.execute("SELECT 1")
            await asyncio.to_thread(made.kill)
            held = asyncio.create_task(refusal(connection, "INSERT INTO told VALUES ('held')"))
            await asyncio.to_thread(until_blocking, made.waiting, "it is held", equals=1)
            connection.cancel()
            assert await asyncio.wait_for(held, WAIT_S) == "57014"
            await asyncio.to_thread(made.promote)
            await connection.execute("INSERT INTO told VALUES ('after')")
        assert (made.counted("held"), made.counted("after")) == (0, 1)


@pytest.mark.slow
async def test_a_write_that_meets_a_standby_under_promotion_waits_for_its_end():
    """The proxy may learn of a primary that is still in recovery. No client gets 25006."""
    with stage() as made:
        async with await made.connect() as connection:
            await connection.execute("SELECT 1")
            await asyncio.to_thread(made.kill)
            made.proxy.primary("fra")
            write = asyncio.create_task(connection.execute("INSERT INTO told VALUES ('early')"))
            done, _ = await asyncio.wait([write], timeout=1.5)
            assert not done, "there is nobody who takes writes"
            await asyncio.to_thread(made.servers["fra"].promote)
            await asyncio.wait_for(write, WAIT_S)
        assert made.counted("early") == 1


async def test_a_write_at_a_promoted_session_is_never_run_twice():
    """The session last reported being a standby, but the write may still have committed."""
    with stage() as made:
        fra = made.servers["fra"]
        async with await made.connect() as connection:
            await connection.execute("SET synchronous_commit = on")
            fra.sql("ALTER SYSTEM SET synchronous_standby_names = 'nobody'", "SELECT pg_reload_conf()")
            await asyncio.to_thread(made.kill)
            await asyncio.to_thread(made.promote)
            write = asyncio.create_task(connection.execute("INSERT INTO told VALUES ('once')"))
            await asyncio.to_thread(until_blocking, lambda: made.unconfirmed("fra"), "its commit waits")
            fra.sql("ALTER SYSTEM RESET synchronous_standby_names")
            fra.kill()
            fra.start()
            await asyncio.wait_for(write, WAIT_S)
        assert made.counted("once") == 1
