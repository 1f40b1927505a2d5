"""One host's simulated fence: the process (memory/fence.py, ticked on time) and its client."""

from collections.abc import AsyncIterator, Awaitable, Callable
from random import Random

from flightmode.errors import FenceUnreachable
from flightmode.fence.port import FenceEvent, FenceReport, FenceStartRequest, PrimaryFenced
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole
from simulator.host import Host
from simulator.late_answers import Fate
from simulator.memory.fence import MemoryFence
from simulator.postgres import SimServer
from simulator.processes import PRIMARY, STARTING

_PATIENCE_S = 1.0


class WatchedFence(MemoryFence):
    """Tells of each end of a permission in the instant in which it happens."""

    def __init__(self, process: FenceProcess) -> None:
        self._process = process
        clock, name = process.host.clock, process.host.name
        super().__init__(clock.now_s, clock.wall_s, process.server, name)

    def _tell(self, event: FenceEvent) -> None:
        if isinstance(event, PrimaryFenced):
            self._process.ended(event.why, self._role is PostgresRole.PRIMARY)
        super()._tell(event)

    async def kill_postgres(self) -> None:
        server = self._process.server
        recovers = server.state == STARTING and self._role is PostgresRole.PRIMARY
        runs = (server.state == PRIMARY or recovers) and server.postmaster() is not None
        runs = runs and not server.ending
        hung_since_s = server.hung_since_s
        await super().kill_postgres()
        if runs:
            self._process.killed(hung_since_s)

    @property
    def in_force(self) -> tuple[int, float] | None:
        deadline_s = self._permission.deadline_s
        return None if deadline_s is None else (self._permission.term, deadline_s)

    def vanish(self) -> None:
        """Vanish with the machine.  Its listeners will subscribe to the next fence."""
        self.lost = True
        for listener in self._listeners:
            listener.put_nowait(None)


class FenceProcess:
    """Kept running by systemd, which takes a moment; Postgres does not survive it."""

    def __init__(self, host: Host, server: SimServer, dice: Random) -> None:
        self.host = host
        self.server = server
        self._dice = dice
        self.hung = False
        self.missed_calls: list[tuple[float, float]] = []
        """From when to when an agent may have waited for a look or a lift, whose answer was late or lost."""
        self.ended: Callable[[str, bool], None] = lambda *_: None
        """A permission ended: why, and whether a primary is stopped by it."""
        self.told: Callable[[], None] = lambda: None
        """A deadline sets out for it."""
        self.killed: Callable[[float | None], None] = lambda _: None
        """An agent ended a primary by SIGKILL, whose postmaster had hung since then."""
        self.fence = self._new()
        self.began_s = -1e9
        """When this process of it was started, in the world's time."""
        self._armed: float | None = None

    def _new(self) -> WatchedFence:
        return WatchedFence(self)

    @property
    def in_force(self) -> tuple[int, float] | None:
        """The term of the permission that has a deadline, and that, by its machine's clock."""
        return None if self.fence.lost else self.fence.in_force

    @property
    def heartbeats_to(self) -> tuple[str, ...]:
        """Whom it sends heartbeats to, while it gets to run."""
        return () if self.hung or self.fence.lost else self.fence.heartbeats_to

    def tick(self) -> None:
        """A clock or a process has changed."""
        if self.hung or self.host.frozen or not self.host.up:
            return
        self.fence.tick()
        self.arm()

    def arm(self) -> None:
        """Tick again at the next instant that matters."""
        at_s = self.fence.next_s()
        if at_s is None or self.fence.lost:
            return
        due_s = self.host.loop.time() + self.host.clock.until_s(at_s) + 1e-6
        if self._armed is None or due_s < self._armed - 1e-9:
            self._armed = due_s
            self.host.later(due_s - self.host.loop.time(), self._due)

    def _due(self) -> None:
        self._armed = None
        self.tick()
        if self.hung:
            self.host.later(0.05, self._due)

    def die(self, stays_away_s: float = 0.0) -> None:
        """SIGKILL; the kernel tells the postmaster, systemd starts another fence when it can."""
        if not self.fence.lost:
            self.fence.die()
            self.host.later(self._dice.uniform(0.1, 1.0) + stays_away_s, self.come_back)

    def power_off(self) -> None:
        self.fence.vanish()

    def come_back(self) -> None:
        """Another one, if there is none."""
        if not self.fence.lost:
            return
        self.fence = self._new()
        self.began_s = self.host.loop.time()
        self._armed = None

    power_on = come_back


class SimFence:
    """Implements `flightmode.fence.port.Fence`, for one agent."""

    def __init__(
        self,
        process: FenceProcess,
        gate: Callable[[], Awaitable[None]],
        extended: Callable[[], None],
    ) -> None:
        self._process = process
        self._gate = gate
        self._extended = extended

    async def _ask[T](self, act: str, does: Callable[[MemoryFence], Awaitable[T]]) -> T:
        await self._process.host.loop.sleep(0.0002)
        return await self._answer(act, does)

    async def _answer[T](self, act: str, does: Callable[[MemoryFence], Awaitable[T]]) -> T:
        await self._gate()
        process, loop = self._process, self._process.host.loop
        fate = process.server.answers.fate(act, _PATIENCE_S)
        if (process.hung or fate is not None) and act in ("status", "lift"):
            process.missed_calls.append((loop.time(), loop.time() + _PATIENCE_S))
        if process.hung or (fate is not None and not _in_time(fate)):
            # What its caller has given up a fence does not begin any more.
            await loop.sleep(_PATIENCE_S)
            raise FenceUnreachable("the fence does not answer")
        if fate is not None:
            await loop.sleep(fate.done_s or 0.0)
        answer = await does(process.fence)
        process.arm()
        if fate is None:
            return answer
        await loop.sleep(_PATIENCE_S if fate.heard_s is None else fate.heard_s)
        await self._gate()
        if fate.heard_s is None:
            raise FenceUnreachable("the fence's answer was lost")
        return answer

    async def start_postgres(self, request: FenceStartRequest) -> int:
        async def start(fence: MemoryFence) -> int:
            pid = await fence.start_postgres(request)
            if request.role is PostgresRole.PRIMARY and request.deadline_s is not None:
                self._extended()
            return pid

        return await self._ask("start", start)

    async def extend_deadline(self, term: int, deadline_s: float, counted_s: float | None = None) -> None:
        async def extend(fence: MemoryFence) -> None:
            await fence.extend_deadline(term, deadline_s, counted_s)
            self._extended()

        self._process.told()
        await self._ask("extend", extend)

    async def lift_deadline(self, term: int) -> None:
        await self._ask("lift", lambda fence: fence.lift_deadline(term))

    async def set_role(self, role: PostgresRole, term: int) -> None:
        await self._ask("role", lambda fence: fence.set_role(role, term))

    async def stop_postgres(self, mode: str) -> None:
        await self._ask("stop", lambda fence: fence.stop_postgres(mode))

    async def revoke_permission(self) -> None:
        await self._ask("void", lambda fence: fence.revoke_permission())

    async def kill_postgres(self) -> None:
        await self._ask("kill", lambda fence: fence.kill_postgres())

    async def status(self) -> FenceView:
        """At once: each look asks that, and then takes its time over Postgres."""
        return await self._answer("status", lambda fence: fence.status())

    async def report(self) -> FenceReport:
        return await self._ask("report", lambda fence: fence.report())

    async def send_heartbeats(self, to: tuple[str, ...]) -> None:
        await self._ask("heartbeats", lambda fence: fence.send_heartbeats(to))

    async def events(self) -> AsyncIterator[FenceEvent]:
        """It looks at its clocks as it takes the question, so only while it gets to run."""
        await self._gate()
        if self._process.hung:
            await self._process.host.loop.sleep(_PATIENCE_S)
            raise FenceUnreachable("the fence does not answer")
        async for event in self._process.fence.events():
            await self._gate()
            yield event


def _in_time(fate: Fate) -> bool:
    return fate.done_s is not None and fate.done_s < _PATIENCE_S
