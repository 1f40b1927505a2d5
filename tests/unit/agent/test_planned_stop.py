"""A planned stop first lets open transactions finish, if the action has a `settle_s`."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest

from flightmode.agent.stop_notice_tracker import StopNotice
from flightmode.agent.stop_postgres_gracefully import stop_postgres
from flightmode.errors import ServerSilent
from flightmode.fence.port import FenceStartRequest
from flightmode.model.cluster.action import StopPostgres
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.traffic.proxy_stop_confirmations import ProxyRoster, StopAnnouncement, StopConfirmation
from flightmode.model.wal.lsn import NOWHERE
from simulator.memory.fence import MemoryFence
from tests.unit.agent.stop_notice_setup import is_waiting
from tests.wait import NEVER_S, WAIT_S


class Machine:
    """A fake clock, process tree and Postgres in one.  `happened` lists the calls in order."""

    def __init__(self, *, answers: bool = True) -> None:
        self.happened: list[str] = []
        self.answers, self.pid = answers, 0

    def now_s(self) -> float:
        return 100.0

    def wall_s(self) -> float:
        return 1e9

    # ------------------------------------------------------------------ the fence's process tree

    def start(self, request: FenceStartRequest) -> int:
        self.pid = 7
        return self.pid

    def signal(self, mode: str) -> None:
        self.happened.append(mode)
        self.pid = 0

    def kill(self) -> None:
        self.signal("kill")

    def postmaster(self) -> int | None:
        return self.pid or None

    def empty(self) -> bool:
        return self.pid == 0

    # ------------------------------------------------------------------ Postgres

    async def wait_for_transactions(self, within_s: float, held: Callable[[], bool]) -> None:
        self.happened.append(f"settle within {within_s:g} s")
        if not self.answers:
            raise ServerSilent("no answer")

    async def end_walsenders(self, keep: tuple[int, ...]) -> bool:
        self.happened.append("end walsenders")
        return False

    async def has_shutdown_checkpoint(self) -> bool:
        return True


async def stopped(action: StopPostgres, *, answers: bool = True) -> list[str]:
    """Run the stop until no Postgres process is left, and return the recorded calls."""
    machine = Machine(answers=answers)
    fence = MemoryFence(machine.now_s, machine.wall_s, machine)
    await fence.start_postgres(FenceStartRequest(None, PostgresRole.STANDBY, 3, None))
    await stop_postgres(action, machine, fence, machine, lambda _: NOWHERE)
    assert machine.empty()
    return machine.happened


async def test_what_is_under_way_may_end_before_postgres_is_told_to() -> None:
    planned = StopPostgres(3, fast=True, patience_s=2.0, settle_s=0.5)
    assert await stopped(planned) == ["settle within 0.5 s", "fast"]


async def test_a_postgres_that_does_not_answer_is_stopped_all_the_same() -> None:
    planned = StopPostgres(3, fast=True, patience_s=2.0, settle_s=0.5)
    assert await stopped(planned, answers=False) == ["settle within 0.5 s", "fast"]


@pytest.mark.parametrize("fast", [True, False])
async def test_where_no_client_is_to_be_spared_nobody_waits(fast: bool) -> None:
    assert await stopped(StopPostgres(3, fast=fast, patience_s=2.0)) == ["fast" if fast else "immediate"]


async def test_a_statement_on_its_way_from_a_distant_proxy_is_awaited() -> None:
    """PostgreSQL looks quiet meanwhile, so only the proxy's word may end that wait."""
    machine, notice = Machine(), StopNotice()
    fence = MemoryFence(machine.now_s, machine.wall_s, machine)
    await fence.start_postgres(FenceStartRequest(None, PostgresRole.STANDBY, 3, None))
    busy = StopConfirmation("p1", 3, 100, idle=False)
    notice.mark_announced(StopAnnouncement(3, 100))
    notice.update_proxy_roster(ProxyRoster((("web", busy),), complete=True))
    action = StopPostgres(3, fast=True, patience_s=2.0, settle_s=0.5, on_the_way_s=NEVER_S)
    stop = asyncio.create_task(stop_postgres(action, machine, fence, machine, notice=notice))
    assert await is_waiting(stop)
    assert machine.happened == []
    notice.update_proxy_roster(ProxyRoster((("web", replace(busy, idle=True)),), complete=True))
    await asyncio.wait_for(stop, WAIT_S)
    assert machine.happened == ["settle within 0.5 s", "fast"]


async def test_the_witness_is_dismissed_between_the_last_commit_and_the_signal() -> None:
    machine = Machine()
    fence = MemoryFence(machine.now_s, machine.wall_s, machine)
    await fence.start_postgres(FenceStartRequest(None, PostgresRole.STANDBY, 3, None))
    action = StopPostgres(3, fast=True, patience_s=2.0, settle_s=0.5)
    await stop_postgres(action, machine, fence, machine, dismiss_witness=lambda: machine.happened.append("dismiss"))
    assert machine.happened == ["settle within 0.5 s", "dismiss", "fast"]
