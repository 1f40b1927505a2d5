"""The contract of a fence, tested on the one in memory and on the real one.

Here the real one guards shell scripts that imitate a postmaster.
tests/integration/test_fence.py uses PostgreSQL.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from signal import SIGINT, SIGQUIT, SIGTERM
from typing import Protocol

import pytest

from flightmode.errors import FenceRefused, FenceUnreachable
from flightmode.fence.port import (
    Fence,
    FenceEvent,
    FenceStartRequest,
    PostmasterExited,
    PrimaryFenced,
    ProcessTreeEmpty,
)
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole
from simulator.memory.fence import MemoryFence
from tests.integration.fence_process import FenceProcess, Program, boottime_s, proc
from tests.wait import NEVER_S, WAIT_S, until

PLAIN = "exec sleep 600"
STUBBORN = "trap '' INT QUIT TERM; while :; do sleep 600; done"
WITH_CHILD = "sleep 600 & exec sleep 601"


class World(Protocol):
    """A fence, and controls for its clock and its postmaster."""

    fence: Fence

    def now_s(self) -> float: ...

    def program(self, script: str) -> Program: ...

    async def crash(self) -> None:
        """Send SIGKILL to the postmaster, but not to its children."""

    async def ignores_signals(self, pid: int) -> None:
        """Wait until the STUBBORN script ignores the stop signals."""

    async def has_child(self, pid: int) -> None:
        """Wait until the WITH_CHILD script has started its child."""

    async def pass_time(self) -> None:
        """Let a few milliseconds pass."""

    async def lose(self) -> None:
        """Send SIGKILL to the fence."""


class RealWorld:
    """The real fence, with real processes and the real clock."""

    def __init__(self, process: FenceProcess) -> None:
        self._process = process
        self.fence: Fence = process.client

    def now_s(self) -> float:
        return boottime_s()

    def program(self, script: str) -> Program:
        return self._process.program("/bin/sh", "-c", script)

    async def crash(self) -> None:
        self._process.kill_child((await self.fence.report()).pid)

    async def ignores_signals(self, pid: int) -> None:
        def ignored() -> bool:
            # The shell sets one signal after the other.
            mask = int(proc(pid, "status").split("SigIgn:")[1].split()[0], 16)
            return all(mask >> (number - 1) & 1 for number in (SIGINT, SIGQUIT, SIGTERM))

        await until(ignored, "all three signals are ignored")

    async def has_child(self, pid: int) -> None:
        async def begun() -> bool:
            return proc(pid, f"task/{pid}/children") != ""

        await until(begun, "its child runs")

    async def pass_time(self) -> None:
        await asyncio.sleep(0.005)

    async def lose(self) -> None:
        self._process.signal(9)
        await asyncio.to_thread(self._process.wait)


class PretendedTree:
    """A fake postmaster, and optionally a child that outlives it."""

    def __init__(self) -> None:
        self._pids = itertools.count(100)
        self._pid: int | None = None
        self._script = PLAIN
        self._child = False

    def start(self, request: FenceStartRequest) -> int:
        self._script = request.command.argv[-1]
        self._child = self._script == WITH_CHILD
        self._pid = next(self._pids)
        return self._pid

    def signal(self, mode: str) -> None:
        if self._script != STUBBORN:
            self._pid = None

    def crash(self) -> None:
        self._pid = None

    def kill(self) -> None:
        self._pid, self._child = None, False

    def postmaster(self) -> int | None:
        return self._pid

    def empty(self) -> bool:
        return self._pid is None and not self._child


class MemoryWorld:
    """The fence in memory, with a clock that only the test advances."""

    def __init__(self, process: FenceProcess) -> None:
        self._process = process
        self._now_s = 1000.0
        self.wall_s = 1_700_000_000.0
        self._tree = PretendedTree()
        self._memory = MemoryFence(self.now_s, lambda: self.wall_s, self._tree)
        self.fence: Fence = self._memory

    def now_s(self) -> float:
        return self._now_s

    def program(self, script: str) -> Program:
        return self._process.program("/bin/sh", "-c", script)

    async def crash(self) -> None:
        self._tree.crash()
        self._memory.tick()

    async def ignores_signals(self, pid: int) -> None:
        """The fake ignores them from the start."""

    async def has_child(self, pid: int) -> None:
        """The fake has its child from the start."""

    async def pass_time(self) -> None:
        self._now_s += 0.005
        self.wall_s += 0.005
        self._memory.tick()
        await asyncio.sleep(0)

    async def lose(self) -> None:
        self._memory.die()


@pytest.fixture(params=["memory", "real"])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    process = FenceProcess()
    if request.param == "memory":
        yield MemoryWorld(process)
        process.close()
        return
    async with process:
        yield RealWorld(process)


def ends_within(limit_s: float, *, untimed: bool = True) -> pytest.MarkDecorator:
    """The limit holds in virtual time, and for the real fence when the test runs alone.

    `untimed`: also run the real fence without the limit. False if a slow test could miss a step.
    """
    runs = [("memory", limit_s), pytest.param("real", limit_s, marks=pytest.mark.timing)]
    runs += [("real", WAIT_S)] if untimed else []
    return pytest.mark.parametrize(("world", "limit_s"), runs, indirect=["world"])


async def pass_time_until(
    world: World, what: str, holds: Callable[[], Awaitable[bool]], within_s: float = WAIT_S
) -> float:
    """Let time pass until `holds` is true, and return that time."""
    end_s = world.now_s() + within_s
    while not await holds():
        assert world.now_s() < end_s, f"not within {within_s} s: {what}"
        await world.pass_time()
    return world.now_s()


async def until_view(world: World, what: str, holds: Callable[[FenceView], bool], within_s: float = WAIT_S) -> float:
    async def seen() -> bool:
        return holds(await world.fence.status())

    return await pass_time_until(world, what, seen, within_s)


async def until_empty(world: World) -> float:
    return await until_view(world, "nothing is left", lambda view: view.tree_empty)


async def start(
    world: World,
    script: str = PLAIN,
    role: PostgresRole = PostgresRole.PRIMARY,
    term: int = 1,
    deadline_s: float | None = None,
) -> int:
    pid = await world.fence.start_postgres(FenceStartRequest(world.program(script), role, term, deadline_s))
    if script == STUBBORN:
        await world.ignores_signals(pid)
    if script == WITH_CHILD:
        await world.has_child(pid)
    return pid


async def ends_in(world: World, seconds: float, term: int = 1) -> float:
    """Set the deadline, and return it.  Call it after the start, which may take long."""
    deadline_s = world.now_s() + seconds
    await world.fence.extend_deadline(term, deadline_s)
    return deadline_s


async def refusal(attempt: Awaitable[object]) -> str:
    """Assert that the fence refuses the call, and return the reason."""
    with pytest.raises(FenceRefused) as refused:
        await attempt
    return refused.value.reason


# ---------------------------------------------------------------- starting


async def test_a_new_fence_holds_nothing(world: World) -> None:
    view = await world.fence.status()
    assert view == FenceView(reachable=True, level=view.level)
    report = await world.fence.report()
    assert (report.verdict, report.pid, report.last_exit) == ("none", None, None)


async def test_a_primary_needs_a_permission(world: World) -> None:
    assert await refusal(start(world)) == "no_permission"
    await world.fence.lift_deadline(1)
    assert await refusal(start(world, term=2)) == "no_permission"
    pid = await start(world)
    report = await world.fence.report()
    assert (report.pid, report.verdict) == (pid, "lifted")
    assert (report.view.running, report.view.tree_empty) == (True, False)
    assert (report.view.role, report.view.term) == (PostgresRole.PRIMARY, 1)


async def test_a_start_can_bring_its_permission(world: World) -> None:
    deadline_s = world.now_s() + 60
    await start(world, term=3, deadline_s=deadline_s)
    view = await world.fence.status()
    assert (view.term, view.deadline_s, view.lifted) == (3, deadline_s, False)


async def test_a_start_with_a_deadline_in_the_past_is_refused(world: World) -> None:
    attempt = start(world, deadline_s=world.now_s() - 1)
    assert await refusal(attempt) == "past_deadline"
    assert (await world.fence.status()).tree_empty


async def test_a_standby_needs_no_permission_but_no_old_term(world: World) -> None:
    await world.fence.lift_deadline(3)
    assert await refusal(start(world, role=PostgresRole.STANDBY, term=2)) == "older_term"
    await start(world, role=PostgresRole.STANDBY, term=4)
    view = await world.fence.status()
    assert (view.role, view.term, view.lifted) == (PostgresRole.STANDBY, 4, False)


async def test_there_is_one_postgres_at_a_time(world: World) -> None:
    await world.fence.lift_deadline(1)
    await start(world)
    assert await refusal(start(world)) == "already_running"


async def test_older_terms_are_refused(world: World) -> None:
    await world.fence.lift_deadline(5)
    assert await refusal(world.fence.lift_deadline(4)) == "older_term"
    assert await refusal(world.fence.extend_deadline(4, world.now_s() + NEVER_S)) == "older_term"
    assert await refusal(start(world, term=4)) == "older_term"
    assert await refusal(start(world, term=4, deadline_s=world.now_s() + NEVER_S)) == "older_term"


# ---------------------------------------------------------------- ending


@ends_within(0.3)
async def test_a_primary_ends_at_its_deadline_and_not_before(world: World, limit_s: float) -> None:
    await start(world, deadline_s=world.now_s() + NEVER_S)
    deadline_s = await ends_in(world, 0.4)
    ended_s = await until_view(world, "it has ended", lambda view: not view.running)
    assert deadline_s <= ended_s < deadline_s + limit_s
    await until_empty(world)
    report = await world.fence.report()
    assert (report.verdict, report.ended_by) == ("expired", "deadline")
    assert (report.view.expired, report.view.deadline_s) == (True, None)


@ends_within(0.3, untimed=False)
async def test_a_deadline_moves_either_way(world: World, limit_s: float) -> None:
    await start(world, deadline_s=world.now_s() + NEVER_S)
    first_s = await ends_in(world, 0.5)
    await world.fence.extend_deadline(1, first_s + NEVER_S)
    await world.fence.extend_deadline(1, first_s + 0.3)
    ended_s = await until_empty(world)
    assert first_s + 0.3 <= ended_s < first_s + 0.3 + limit_s


@pytest.mark.parametrize("world", ["memory", pytest.param("real", marks=pytest.mark.timing)], indirect=True)
async def test_a_lifted_deadline_ends_nothing(world: World) -> None:
    pid = await start(world, deadline_s=world.now_s() + NEVER_S)
    deadline_s = await ends_in(world, 1.0)
    await world.fence.lift_deadline(1)

    async def later() -> bool:
        return world.now_s() > deadline_s + 0.3

    await pass_time_until(world, "later", later)
    assert (await world.fence.report()).pid == pid


async def test_a_standby_goes_on_after_a_deadline(world: World) -> None:
    pid = await start(world, role=PostgresRole.STANDBY)
    await ends_in(world, NEVER_S)
    await ends_in(world, 0.2)
    await until_view(world, "it has expired", lambda view: view.expired)
    await world.pass_time()
    assert (await world.fence.report()).pid == pid
    await world.fence.extend_deadline(1, world.now_s() + NEVER_S)
    assert not (await world.fence.status()).expired


@ends_within(0.4, untimed=False)
async def test_a_stubborn_primary_is_killed_two_seconds_later_and_nothing_revives_it(
    world: World, limit_s: float
) -> None:
    await start(world, STUBBORN, deadline_s=world.now_s() + NEVER_S)
    deadline_s = await ends_in(world, 0.3)
    await until_view(world, "it has expired", lambda view: view.expired)
    assert (await world.fence.status()).running
    assert await refusal(world.fence.extend_deadline(1, world.now_s() + NEVER_S)) == "not_stopped"
    assert await refusal(world.fence.lift_deadline(2)) == "not_stopped"
    ended_s = await until_empty(world)
    assert deadline_s + 2.0 <= ended_s < deadline_s + 2.0 + limit_s
    assert await refusal(start(world)) == "no_permission"
    await world.fence.extend_deadline(2, world.now_s() + NEVER_S)
    await start(world, term=2)


async def test_void_ends_whatever_runs(world: World) -> None:
    for term, role in ((1, PostgresRole.PRIMARY), (2, PostgresRole.STANDBY)):
        await world.fence.lift_deadline(term)
        await start(world, role=role, term=term)
        await world.fence.revoke_permission()
        await world.fence.revoke_permission()
        await until_empty(world)
        assert (await world.fence.report()).ended_by == "void"


@ends_within(0.4)
async def test_asking_again_to_void_gives_no_more_time(world: World, limit_s: float) -> None:
    await world.fence.lift_deadline(1)
    await start(world, STUBBORN)
    began_s = world.now_s()

    async def asked_again() -> bool:
        await world.fence.revoke_permission()
        return (await world.fence.status()).tree_empty

    ended_s = await pass_time_until(world, "nothing is left", asked_again)
    assert began_s + 2.0 <= ended_s < began_s + 2.0 + limit_s


async def test_a_stop_ends_the_postmaster_and_keeps_the_permission(world: World) -> None:
    await world.fence.lift_deadline(1)
    assert await refusal(world.fence.stop_postgres("fast")) == "not_running"
    for mode in ("smart", "fast", "immediate"):
        await start(world)
        await world.fence.stop_postgres(mode)
        await until_empty(world)
    assert (await world.fence.status()).lifted


async def test_kill_ends_what_ignores_everything_else(world: World) -> None:
    await world.fence.kill_postgres()
    await world.fence.lift_deadline(1)
    await start(world, STUBBORN)
    await world.fence.stop_postgres("immediate")
    await world.pass_time()
    assert (await world.fence.status()).running
    await world.fence.kill_postgres()
    await until_empty(world)


async def test_what_outlives_the_postmaster_blocks_a_start_until_it_is_killed(
    world: World,
) -> None:
    await world.fence.lift_deadline(1)
    pid = await start(world, WITH_CHILD)
    await world.crash()
    await until_view(world, "the postmaster is gone", lambda view: not view.running)
    report = await world.fence.report()
    assert not report.view.tree_empty
    assert report.last_exit is not None
    assert report.last_exit.pid == pid
    assert report.view.exited_s == report.last_exit.boottime_s
    assert await refusal(start(world)) == "remnants"
    await world.fence.kill_postgres()
    await until_empty(world)
    await start(world)


# ---------------------------------------------------------------- roles


async def test_a_standby_becomes_a_primary_only_with_a_permission(world: World) -> None:
    assert await refusal(world.fence.set_role(PostgresRole.PRIMARY, 1)) == "not_running"
    await start(world, role=PostgresRole.STANDBY)
    assert await refusal(world.fence.set_role(PostgresRole.PRIMARY, 1)) == "no_permission"
    await world.fence.lift_deadline(2)
    assert await refusal(world.fence.set_role(PostgresRole.PRIMARY, 1)) == "older_term"
    assert await refusal(world.fence.set_role(PostgresRole.PRIMARY, 3)) == "no_permission"
    await world.fence.set_role(PostgresRole.PRIMARY, 2)
    await world.fence.set_role(PostgresRole.PRIMARY, 2)
    assert (await world.fence.status()).role is PostgresRole.PRIMARY
    assert await refusal(world.fence.set_role(PostgresRole.STANDBY, 2)) == "still_primary"


@ends_within(0.3)
async def test_a_promoted_standby_ends_at_its_deadline(world: World, limit_s: float) -> None:
    await start(world, role=PostgresRole.STANDBY)
    await world.fence.extend_deadline(2, world.now_s() + NEVER_S)
    await world.fence.set_role(PostgresRole.PRIMARY, 2)
    deadline_s = await ends_in(world, 0.3, term=2)
    ended_s = await until_empty(world)
    assert deadline_s <= ended_s < deadline_s + limit_s


# ---------------------------------------------------------------- events


async def listen(fence: Fence, heard: list[FenceEvent]) -> None:
    async for event in fence.events():
        heard.append(event)


async def test_events_come_in_the_order_of_what_happened(world: World) -> None:
    heard: list[FenceEvent] = []
    task = asyncio.create_task(listen(world.fence, heard))

    async def subscribed() -> bool:
        return (await world.fence.report()).subscribers == 1

    await pass_time_until(world, "subscribed", subscribed)
    pid = await start(world, term=7, deadline_s=world.now_s() + NEVER_S)
    await ends_in(world, 0.2, term=7)

    async def complete() -> bool:
        return len(heard) >= 3

    await pass_time_until(world, "three events", complete)
    fenced, exited, empty = heard
    assert fenced == PrimaryFenced(7, "deadline")
    assert isinstance(exited, PostmasterExited)
    assert exited.pid == pid
    assert empty == ProcessTreeEmpty()

    await world.lose()
    with pytest.raises(FenceUnreachable):
        await asyncio.wait_for(task, WAIT_S)
    with pytest.raises(FenceUnreachable):
        await world.fence.status()


# ---------------------------------------------------------------- what only memory can show


@pytest.fixture
async def pretended() -> AsyncIterator[MemoryWorld]:
    process = FenceProcess()
    yield MemoryWorld(process)
    process.close()


async def test_a_clock_jump_makes_a_deadline_earlier_by_as_much(pretended: MemoryWorld) -> None:
    deadline_s = pretended.now_s() + 60
    await start(pretended, deadline_s=deadline_s)
    pretended.wall_s += 50
    await pretended.pass_time()
    view = await pretended.fence.status()
    assert (view.running, view.deadline_s) == (True, pytest.approx(deadline_s - 50))
    pretended.wall_s -= 20
    await pretended.pass_time()
    report = await pretended.fence.report()
    assert (report.ended_by, report.view.running) == ("clock jump", False)


async def test_no_deadline_is_taken_that_was_counted_before_a_clock_jump(
    pretended: MemoryWorld,
) -> None:
    """The request was in transit while the machine was paused.  A lifted permission stays (I6)."""
    await pretended.fence.lift_deadline(1)
    await start(pretended)
    before_s = pretended.now_s()
    pretended.wall_s += 20
    await pretended.pass_time()
    late = pretended.fence.extend_deadline(1, before_s + 60, before_s)
    assert await refusal(late) == "stood_still"
    assert (await pretended.fence.status()).lifted
    await pretended.fence.extend_deadline(1, before_s + 60, pretended.now_s())
    await pretended.fence.extend_deadline(1, before_s + 50)
    assert (await pretended.fence.status()).deadline_s == before_s + 50


async def test_a_clock_jump_leaves_a_lifted_permission(pretended: MemoryWorld) -> None:
    await pretended.fence.lift_deadline(1)
    await start(pretended)
    pretended.wall_s += 3600
    await pretended.pass_time()
    assert (await pretended.fence.status()).running
