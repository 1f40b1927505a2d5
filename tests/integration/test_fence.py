"""The fence with a real PostgreSQL: when it stops the server, and when it must not (S4, I6)."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import psutil
import psycopg
import pytest

from bench.harness.ports import free_port
from flightmode.errors import FenceRefused, FenceUnreachable
from flightmode.fence.client import FenceClient
from flightmode.fence.port import FenceEvent, FenceStartRequest, PostmasterExited, PrimaryFenced, ProcessTreeEmpty
from flightmode.model.postgres.postgres_state import PostgresRole
from tests.integration.fence_process import ROOT, FenceProcess, Program, binary, boottime_s, postgres_user, proc
from tests.wait import NEVER_S, WAIT_S, also_timed, until

BIN = Path("/usr/lib/postgresql/15/bin")

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not (BIN / "postgres").exists(), reason="PostgreSQL 15 is not installed"),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root to run Postgres as its own user"),
]


def as_postgres(*argv: str) -> None:
    user = postgres_user()
    subprocess.run(
        argv, user=user.pw_uid, group=user.pw_gid, extra_groups=[], check=True,
        stdout=subprocess.DEVNULL, cwd="/",
    )  # fmt: skip


@pytest.fixture(scope="module")
def template() -> Iterator[Path]:
    """A fresh data directory, to be copied."""
    home = Path(tempfile.mkdtemp(prefix="fence-template-"))
    try:
        os.chown(home, postgres_user().pw_uid, postgres_user().pw_gid)
        data = home / "data"
        as_postgres(str(BIN / "initdb"), "--no-sync", "-A", "trust", "-U", "postgres", str(data))
        yield data
    finally:
        shutil.rmtree(home)


class Node:
    """A fence, and a Postgres for it to start."""

    def __init__(self, fence: FenceProcess, template: Path) -> None:
        self.fence = fence
        self.client = fence.client
        self.port = free_port()
        self.data = fence.work / "data"
        as_postgres("cp", "-a", str(template), str(self.data))

    def postgres(self) -> Program:
        # fsync=off: nothing here is about what survives a crash of the machine.
        settings = {
            "port": self.port, "unix_socket_directories": self.fence.work,
            "listen_addresses": "127.0.0.1", "fsync": "off", "shared_buffers": "16MB",
        }  # fmt: skip
        options = [f"--{name}={value}" for name, value in settings.items()]
        return self.fence.program(str(BIN / "postgres"), "-D", str(self.data), *options)

    async def start(
        self,
        role: PostgresRole = PostgresRole.PRIMARY,
        term: int = 1,
        deadline_s: float | None = None,
    ) -> psutil.Process:
        """Start PostgreSQL, wait until it answers, and return the postmaster."""
        if role is PostgresRole.PRIMARY and deadline_s is None:
            await self.client.lift_deadline(term)
        pid = await self.client.start_postgres(FenceStartRequest(self.postgres(), role, term, deadline_s))
        await until(self.answers, "Postgres answers")
        return psutil.Process(pid)

    async def ends_in(self, seconds: float, term: int = 1) -> float:
        """Set the deadline, and return it.  Call it after the start, which may take long."""
        deadline_s = boottime_s() + seconds
        await self.client.extend_deadline(term, deadline_s)
        return deadline_s

    async def connect(self) -> psycopg.AsyncConnection[tuple[object, ...]]:
        return await psycopg.AsyncConnection.connect(
            host="127.0.0.1", port=self.port, user="postgres", dbname="postgres", autocommit=True
        )

    async def answers(self) -> bool:
        try:
            async with await self.connect() as connection:
                await connection.execute("SELECT 1")
        except psycopg.OperationalError:
            return False
        return True

    async def empty(self) -> bool:
        return (await self.client.status()).tree_empty


@pytest.fixture
async def node(template: Path) -> AsyncIterator[Node]:
    async with FenceProcess() as fence:
        yield Node(fence, template)


def gone(process: psutil.Process) -> bool:
    """Whether the process has ended.  A zombie counts as ended."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def open_files(process: psutil.Process) -> list[str]:
    return [os.readlink(path) for path in Path(f"/proc/{process.pid}/fd").iterdir()]


def control_state(data: Path) -> str:
    """Return the cluster's state as pg_controldata prints it."""
    argv = [BIN / "pg_controldata", data]
    printed = subprocess.run(argv, check=True, capture_output=True, text=True).stdout
    lines = dict(line.split(":", 1) for line in printed.splitlines() if ":" in line)
    return lines["Database cluster state"].strip()


async def is_gone(process: psutil.Process, within_s: float = WAIT_S) -> float:
    """Wait until the process has ended, and return when that was seen."""

    async def seen() -> float:
        return boottime_s() if gone(process) else 0.0

    return float(await until(seen, f"{process} has ended", within_s))


async def exited_s(node: Node) -> float:
    """Wait for the postmaster's exit.  Return the fence's time of it, since we may look late."""

    async def seen() -> float:
        return (await node.client.status()).exited_s or 0.0

    return float(await until(seen, "the postmaster has ended"))


class Listener:
    """Collects events in the background."""

    def __init__(self, client: FenceClient) -> None:
        self._client = client
        self.heard: list[tuple[float, FenceEvent]] = []
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Listener:
        self._task = asyncio.create_task(self._listen())
        marker = self._client

        async def subscribed() -> bool:
            return (await marker.report()).subscribers > 0

        await until(subscribed, "subscribed")
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._task is not None
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _listen(self) -> None:
        async for event in self._client.events():
            self.heard.append((boottime_s(), event))

    async def until(self, kind: type[FenceEvent], within_s: float = WAIT_S) -> float:
        """Wait for an event of this kind, and return when the first one arrived."""

        async def heard() -> float:
            return next((at_s for at_s, event in self.heard if isinstance(event, kind)), 0.0)

        return float(await until(heard, f"heard {kind}", within_s))


# ---------------------------------------------------------------- start, adopt, stop


async def test_postgres_starts_as_its_own_user_and_stops_fast(node: Node) -> None:
    postmaster = await node.start()
    assert postmaster.uids().real == postgres_user().pw_uid
    assert postmaster.ppid() == node.fence.pid
    assert os.getsid(postmaster.pid) == postmaster.pid
    report = await node.client.report()
    assert report.pid == postmaster.pid
    assert report.view.running
    assert report.view.role is PostgresRole.PRIMARY
    assert report.view.lifted

    await node.client.stop_postgres("fast")
    await until(node.empty, "nothing is left")
    report = await node.client.report()
    assert report.last_exit is not None
    assert (report.last_exit.pid, report.last_exit.exit_code) == (postmaster.pid, 0)
    assert not report.view.running


async def test_postgres_starts_again_after_a_stop(node: Node) -> None:
    for term in (1, 2):
        await node.start(term=term)
        await node.client.stop_postgres("immediate")
        await until(node.empty, "nothing is left")


@pytest.mark.slow
async def test_a_log_that_is_cut_under_postgres_goes_on_at_its_beginning(node: Node) -> None:
    """So logrotate can copy and truncate the log without signalling any process."""
    await node.start()
    log = node.fence.work / "postgres.log"
    assert log.stat().st_size > 0
    os.truncate(log, 0)
    async with await node.connect() as connection:
        with pytest.raises(psycopg.errors.UndefinedTable):
            await connection.execute("SELECT * FROM nowhere")
    written = log.read_bytes()
    assert b"nowhere" in written
    assert b"\0" not in written, "as a writer that keeps its place in the file leaves"


async def test_what_protects_the_fence_is_not_given_to_postgres(node: Node) -> None:
    postmaster = await node.start()
    may_lower = proc(node.fence.pid, "oom_score_adj").strip() == "-1000"
    assert proc(postmaster.pid, "oom_score_adj").strip() == ("-300" if may_lower else "0")
    assert os.sched_getscheduler(postmaster.pid) == os.SCHED_OTHER
    status = proc(postmaster.pid, "status")
    assert "VmLck:\t       0 kB" in status
    assert "CapEff:\t0000000000000000" in status
    # Postgres inherits no timer or pidfd of the fence.  It may close the last client's socket
    # while its files are listed.
    files = await until(lambda: open_files(postmaster), "its files", not_yet=FileNotFoundError)
    assert not [link for link in files if "timerfd" in link or "pidfd" in link]


async def test_what_cannot_be_executed_is_told(node: Node) -> None:
    await node.client.lift_deadline(1)
    program = node.fence.program("/nonexistent/postgres")
    with pytest.raises(FenceRefused, match="could not execute the program: No such file"):
        await node.client.start_postgres(FenceStartRequest(program, PostgresRole.PRIMARY, 1, None))
    await until(node.empty, "nothing is left")
    await node.start()


async def test_a_fence_whose_parent_ignores_sigchld_learns_how_its_child_ended() -> None:
    async with FenceProcess(through=("env", "--ignore-signal=CHLD")) as fence:
        await fence.client.lift_deadline(1)
        program = fence.program("/bin/sleep", "60")
        fence.kill_child(await fence.client.start_postgres(FenceStartRequest(program, PostgresRole.PRIMARY, 1, None)))
        await until(lambda: "signal Some(9)" in fence.words(), "the fence reports the exit")


async def test_a_second_start_is_refused(node: Node) -> None:
    await node.start()
    with pytest.raises(FenceRefused) as refused:
        await node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None))
    assert refused.value.reason == "already_running"


async def test_two_starts_at_once_make_one_postmaster(node: Node) -> None:
    await node.client.lift_deadline(1)
    request = FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None)
    outcomes = await asyncio.gather(
        node.client.start_postgres(request),
        node.client.start_postgres(request),
        return_exceptions=True,
    )
    refused = [outcome for outcome in outcomes if isinstance(outcome, FenceRefused)]
    assert [refusal.reason for refusal in refused] == ["already_running"]
    assert len(psutil.Process(node.fence.pid).children()) == 1


@pytest.mark.slow
async def test_the_death_of_a_client_disturbs_nobody_and_another_adopts(node: Node) -> None:
    script = (
        "import asyncio, sys; from pathlib import Path;"
        "from flightmode.fence.client import FenceClient;"
        "asyncio.run(anext(aiter(FenceClient(Path(sys.argv[1])).events())))"
    )
    postmaster = await node.start()
    agent = await asyncio.create_subprocess_exec(sys.executable, "-c", script, str(node.fence.socket), cwd=ROOT)

    async def subscribed() -> bool:
        return (await node.client.report()).subscribers > 0

    async with await node.connect() as connection:
        await until(subscribed, "the agent listens")
        agent.kill()
        await agent.wait()
        row = await (await connection.execute("SELECT pg_postmaster_start_time()")).fetchone()
        assert row is not None

        async def nobody() -> bool:
            return (await node.client.report()).subscribers == 0

        await until(nobody, "the fence has seen the agent go")
        again = await (await connection.execute("SELECT pg_postmaster_start_time()")).fetchone()
        assert again == row
    adopted = await FenceClient(node.fence.socket, timeout_s=WAIT_S).report()
    assert adopted.pid == postmaster.pid
    assert adopted.view.running


# ---------------------------------------------------------------- the deadline


@also_timed(0.3)
async def test_at_the_deadline_and_not_before_postgres_is_gone(node: Node, limit_s: float) -> None:
    postmaster = await node.start(deadline_s=boottime_s() + NEVER_S)
    async with Listener(node.client) as listener:
        deadline_s = await node.ends_in(0.5)
        fenced_s = await listener.until(PrimaryFenced)
        gone_s = await exited_s(node)
        await listener.until(ProcessTreeEmpty)
    assert gone(postmaster)
    assert deadline_s <= fenced_s
    assert deadline_s <= gone_s < deadline_s + limit_s
    assert (await node.client.status()).expired


@pytest.mark.timing
async def test_an_extension_moves_the_deadline(node: Node) -> None:
    await node.start(deadline_s=boottime_s() + NEVER_S)
    first_s = await node.ends_in(1.0)
    await node.client.extend_deadline(1, first_s + 0.5)
    gone_s = await exited_s(node)
    assert first_s + 0.5 <= gone_s < first_s + 0.8


@pytest.mark.timing
async def test_a_lifted_permission_outlives_its_old_deadline(node: Node) -> None:
    postmaster = await node.start(deadline_s=boottime_s() + NEVER_S)
    deadline_s = await node.ends_in(1.0)
    await node.client.lift_deadline(1)
    async with await node.connect() as connection:

        async def later() -> bool:
            await connection.execute("SELECT 1")
            return boottime_s() > deadline_s + 0.5

        await until(later, "half a second after the old deadline")
    assert not gone(postmaster)
    assert (await node.client.status()).lifted


async def test_a_standby_is_not_stopped_at_a_deadline(node: Node) -> None:
    as_postgres("touch", str(node.data / "standby.signal"))
    standby = await node.start(PostgresRole.STANDBY)
    async with Listener(node.client) as listener:
        await node.ends_in(NEVER_S)
        await node.ends_in(0.2)
        await listener.until(PrimaryFenced)
        assert await node.answers()
        assert not gone(standby)
    assert (await node.client.status()).role is PostgresRole.STANDBY


@also_timed(0.3)
async def test_a_promoted_standby_is_stopped_at_its_deadline(node: Node, limit_s: float) -> None:
    as_postgres("touch", str(node.data / "standby.signal"))
    await node.start(PostgresRole.STANDBY)
    with pytest.raises(FenceRefused) as refused:
        await node.client.set_role(PostgresRole.PRIMARY, 2)
    assert refused.value.reason == "no_permission"
    await node.client.extend_deadline(2, boottime_s() + NEVER_S)
    await node.client.set_role(PostgresRole.PRIMARY, 2)
    deadline_s = await node.ends_in(0.5, term=2)
    gone_s = await exited_s(node)
    assert deadline_s <= gone_s < deadline_s + limit_s


async def test_a_fenced_primary_comes_back_only_by_a_new_permission(node: Node) -> None:
    await node.start(deadline_s=boottime_s() + NEVER_S)
    await node.ends_in(0.1)
    await until(node.empty, "fenced")
    with pytest.raises(FenceRefused) as refused:
        await node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None))
    assert refused.value.reason == "no_permission"
    await node.start(deadline_s=boottime_s() + NEVER_S)


@pytest.mark.timing
async def test_a_hung_postmaster_is_killed_two_seconds_after_the_deadline(node: Node) -> None:
    postmaster = await node.start(deadline_s=boottime_s() + NEVER_S)
    async with await node.connect():
        children = postmaster.children(recursive=True)
        assert children
        postmaster.suspend()
        deadline_s = await node.ends_in(0.3)

        async def past() -> bool:
            return boottime_s() > deadline_s + 0.1

        await until(past, "the deadline has passed")
        with pytest.raises(FenceRefused) as refused:
            await node.client.extend_deadline(2, boottime_s() + NEVER_S)
        assert refused.value.reason == "not_stopped"
        await until(node.empty, "nothing is left")
        gone_s = boottime_s()
    assert deadline_s + 2.0 <= gone_s < deadline_s + 2.5
    assert all(gone(process) for process in (postmaster, *children))


@also_timed(0.5)
async def test_void_stops_postgres_at_once_and_asking_again_gives_no_more_time(node: Node, limit_s: float) -> None:
    postmaster = await node.start()
    postmaster.suspend()
    began_s = boottime_s()

    async def asked_again() -> bool:
        await node.client.revoke_permission()
        return await node.empty()

    await until(asked_again, "nothing is left")
    assert 2.0 <= boottime_s() - began_s < 2.0 + limit_s
    with pytest.raises(FenceRefused):
        await node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None))


async def test_an_older_term_is_refused(node: Node) -> None:
    await node.client.lift_deadline(5)
    for attempt in (
        node.client.lift_deadline(4),
        node.client.extend_deadline(4, boottime_s() + NEVER_S),
        node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 4, None)),
        node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 4, boottime_s() + NEVER_S)),
        node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.STANDBY, 4, None)),
    ):
        with pytest.raises(FenceRefused) as refused:
            await attempt
        assert refused.value.reason == "older_term"
    status = await node.client.status()
    assert (status.term, status.lifted, status.tree_empty) == (5, True, True)


async def test_a_primary_does_not_start_without_permission(node: Node) -> None:
    with pytest.raises(FenceRefused) as refused:
        await node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None))
    assert refused.value.reason == "no_permission"
    assert await node.empty()


# ---------------------------------------------------------------- deaths


@also_timed(1.0)
async def test_when_the_fence_is_killed_postgres_ends_with_it(node: Node, limit_s: float) -> None:
    postmaster = await node.start()
    async with await node.connect():
        everything = [postmaster, *postmaster.children(recursive=True)]
        node.fence.signal(signal.SIGKILL)
        node.fence.wait()
        for process in everything:
            await is_gone(process, limit_s)
    with pytest.raises(FenceUnreachable):
        await node.client.status()
    await node.fence.start()
    await node.start()


async def test_asked_to_end_the_fence_stops_postgres_first(node: Node) -> None:
    postmaster = await node.start()
    node.fence.signal(signal.SIGTERM)
    assert await asyncio.to_thread(node.fence.wait) == 0
    assert gone(postmaster)
    assert not node.fence.socket.exists()
    assert control_state(node.data) == "shut down"


@also_timed(0.05)
async def test_the_death_of_the_postmaster_is_told_at_once_and_its_orphans_block_a_start(
    node: Node, limit_s: float
) -> None:
    postmaster = await node.start()
    async with Listener(node.client) as listener, await node.connect() as connection:
        backend = psutil.Process(connection.info.backend_pid)
        backend.suspend()
        postmaster.kill()
        killed_s = boottime_s()
        await listener.until(PostmasterExited)
        status = await node.client.status()
        assert status.exited_s is not None
        assert status.exited_s - killed_s < limit_s
        assert not status.running
        assert not status.tree_empty
        with pytest.raises(FenceRefused) as refused:
            await node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None))
        assert refused.value.reason == "remnants"
        assert not gone(backend)
        assert not [event for _, event in listener.heard if isinstance(event, ProcessTreeEmpty)]

        await node.client.kill_postgres()
        await listener.until(ProcessTreeEmpty)
        assert gone(backend)
    exited = [event for _, event in listener.heard if isinstance(event, PostmasterExited)]
    assert [(event.pid, event.signal) for event in exited] == [(postmaster.pid, signal.SIGKILL)]
    await node.start()


@pytest.mark.timing
async def test_at_the_deadline_orphans_of_a_dead_postmaster_are_killed_too(node: Node) -> None:
    postmaster = await node.start(deadline_s=boottime_s() + NEVER_S)
    async with await node.connect() as connection:
        backend = psutil.Process(connection.info.backend_pid)
        backend.suspend()
        deadline_s = await node.ends_in(0.5)
        postmaster.kill()
        gone_s = await is_gone(backend)
    assert deadline_s <= gone_s < deadline_s + 0.3


@pytest.mark.slow
@pytest.mark.parametrize("linked", [False, True])
async def test_a_postgres_of_nobody_in_the_same_directory_blocks_a_start(node: Node, linked: bool) -> None:
    if linked:
        # Such a link is common when the data has its own disk.
        moved = node.data.rename(node.data.with_name("elsewhere"))
        node.data.symlink_to(moved)
    program = node.postgres()
    stranger = await asyncio.create_subprocess_exec(
        *program.argv, user=program.uid, group=program.gid, extra_groups=[], cwd=node.data,
        stderr=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    try:
        await until(node.answers, "the stranger answers")
        await node.client.lift_deadline(1)
        with pytest.raises(FenceRefused) as refused:
            await node.client.start_postgres(FenceStartRequest(node.postgres(), PostgresRole.PRIMARY, 1, None))
        assert refused.value.reason == "remnants"
        await node.client.kill_postgres()
        assert await asyncio.wait_for(stranger.wait(), WAIT_S) == -signal.SIGKILL
    finally:
        if stranger.returncode is None:
            stranger.kill()
            await stranger.wait()
    await until(node.empty, "nothing is left")
    await node.start()


# ---------------------------------------------------------------- peers


async def test_somebody_else_may_not_speak_to_the_fence(node: Node) -> None:
    node.fence.socket.chmod(0o666)
    script = (
        "import socket, sys; s = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET);"
        "s.connect(sys.argv[1]); s.settimeout(60); print(s.recv(9999).decode());"
        "print(repr(s.recv(9999)))"
    )
    said = await asyncio.create_subprocess_exec(
        "/usr/bin/python3", "-c", script, str(node.fence.socket),
        stdout=asyncio.subprocess.PIPE, user="nobody", group="nogroup", extra_groups=[], cwd="/",
    )  # fmt: skip
    words, _ = await said.communicate()
    assert b'"code":"peer_refused"' in words
    assert words.endswith(b"b''\n")


async def test_the_socket_is_for_its_owner_alone(node: Node) -> None:
    status = node.fence.socket.stat()
    assert (status.st_uid, status.st_mode & 0o777) == (postgres_user().pw_uid, 0o600)


async def test_nobody_gets_a_process_of_another_user(node: Node) -> None:
    await node.client.lift_deadline(1)
    program = node.fence.program("/bin/sleep", "60")
    for uid, gid in ((0, 0), (0, program.gid), (program.uid, 0)):
        other = Program(program.argv, program.environment, uid, gid, program.directory, program.log)
        with pytest.raises(FenceRefused) as refused:
            await node.client.start_postgres(FenceStartRequest(other, PostgresRole.PRIMARY, 1, None))
        assert refused.value.reason == "wrong_user"


async def test_a_second_fence_at_the_same_socket_ends(node: Node) -> None:
    argv = [binary(), "--socket", str(node.fence.socket), "--node", "fra"]
    argv += ["--postgres-uid", str(node.fence.user.pw_uid)]
    second = await asyncio.create_subprocess_exec(*argv, stderr=asyncio.subprocess.PIPE)
    _, words = await second.communicate()
    assert b"another fence is using this socket" in words
    assert second.returncode == 71
    assert (await node.client.status()).reachable
