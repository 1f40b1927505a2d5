"""The shipped runner keeps its promises under faults, and the simulator finds planted bugs."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest

from flightmode.model.app.jobs import GRACE_S, LEASE_S, JobRunState, ScheduledJob
from flightmode.parts.jobs.runner import single_run_supervisor
from simulator.jobs.database import Link
from simulator.jobs.stories import HOURLY, failover, lost_machine
from simulator.jobs.world import DUE_S, DUE_WALL_S, World, run


def played(job: ScheduledJob, *steps: tuple[Callable[[World], object], float]) -> World:
    """Do each thing, and let that much time pass."""

    async def story(world: World) -> None:
        for act, wait_s in steps:
            act(world)
            await asyncio.sleep(wait_s)

    world = run(job, 1, story)
    assert world.violations() == []
    return world


def command(takes_s: float, status: int = 0, *, obeys: bool = True) -> Callable[[World], object]:
    return lambda world: vars(world).update(takes_s=takes_s, status=status, obeys=obeys)


def states(world: World) -> list[tuple[int, JobRunState]]:
    return [(each.due_wall_s - DUE_WALL_S, each.state) for each in world.runs]


@pytest.mark.parametrize("seeds", [30, pytest.param(1000, marks=pytest.mark.slow)])
def test_a_job_that_is_due_in_the_second_of_a_failover_runs_exactly_once(seeds: int) -> None:
    assert [found for seed in range(seeds) if (found := failover(seed)[1])] == []


@pytest.mark.parametrize("seeds", [8, pytest.param(300, marks=pytest.mark.slow)])
def test_a_lost_machine_s_run_is_repeated_only_if_allowed_and_over(seeds: int) -> None:
    assert [found for seed in range(seeds) if (found := lost_machine(seed)[1])] == []


def test_reading_a_claim_back_would_not_be_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    async def read(link: Link, token: str, _: bytes) -> bool:
        return await link.ask(lambda server: token in server.rows)

    monkeypatch.setattr(Link, "renew_claim", read)
    assert any("a due time ran twice" in failover(seed)[1] for seed in range(300))


@pytest.mark.slow
def test_a_longer_lease_would_overlap_with_the_repeat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(single_run_supervisor, "LEASE_S", 2 * LEASE_S)
    assert any("two runs overlap" in lost_machine(seed)[1] for seed in range(0, 60, 2))


@pytest.mark.parametrize(("obeys", "status", "took_s"), [(True, -15, 20), (False, -9, 20 + GRACE_S)])
def test_a_command_is_stopped_at_its_time_limit(obeys: bool, status: int, took_s: float) -> None:
    world = played(replace(HOURLY, timeout_s=20), (command(1000, obeys=obeys), 80))
    ((one,), (row,)) = world.executions, world.runs
    assert (row.state, row.exit_status) == (JobRunState.TIMED_OUT, status)
    assert one.ended_s - one.began_s == pytest.approx(took_s, abs=2.1)


def test_a_failed_run_is_not_repeated() -> None:
    world = played(replace(HOURLY, repeat_if_cut_off=True), (command(1, 3), 30))
    assert [(each.state, each.exit_status) for each in world.runs] == [(JobRunState.FAILED, 3)]


def test_a_run_longer_than_the_lease_holds_back_the_next_and_the_rest_are_missed() -> None:
    world = played(replace(HOURLY, schedule="* * * * *"), (command(400), 20), (command(1), 400))
    assert states(world) == [
        (0, JobRunState.SUCCEEDED),
        (60, JobRunState.MISSED),
        (360, JobRunState.SUCCEEDED),
    ]


def test_after_an_outage_of_all_runners_one_run_follows() -> None:
    def off(world: World) -> None:
        for machine in world.machines.values():
            machine.power_off()

    def on(world: World) -> None:
        assert states(world) == [(0, JobRunState.MISSED)]
        world.machines["two"].restart_runner()

    world = played(replace(HOURLY, schedule="* * * * *"), (off, 620), (on, 20))
    assert states(world) == [(0, JobRunState.MISSED), (600, JobRunState.SUCCEEDED)]


def test_a_drained_machine_and_one_without_a_release_claim_nothing() -> None:
    def hinder(world: World) -> None:
        world.cluster.history = replace(world.cluster.history, drained=("one",))
        world.machines["two"].has_release = False

    def deploy(world: World) -> None:
        assert world.runs == ()
        world.machines["two"].has_release = True

    assert [each.machine for each in played(HOURLY, (hinder, 30), (deploy, 9)).runs] == ["two"]


def test_a_shutdown_cuts_a_run_off_and_the_repeat_follows_at_once() -> None:
    def stop(world: World) -> None:
        for each in world.machines[world.runs[0].machine].supervisors.values():
            each.stop()

    job = replace(HOURLY, repeat_if_cut_off=True)
    world = played(job, (command(100), 15), (command(1), 0), (stop, 15))
    assert states(world) == [(0, JobRunState.CUT_OFF), (0, JobRunState.SUCCEEDED)]


def test_a_claim_that_a_forced_failover_has_lost_is_put_back() -> None:
    def lose(world: World) -> None:
        world.cluster.primary.rows.clear()

    world = played(replace(HOURLY, late_s=30), (command(80), DUE_S + 37), (lose, 70))
    assert states(world) == [(0, JobRunState.SUCCEEDED)]


def test_a_claim_that_is_confirmed_too_late_starts_nothing() -> None:
    async def story(world: World) -> None:
        await asyncio.sleep(DUE_S)
        while not world.runs:  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.001)
        world.cluster.reached = None
        await asyncio.sleep(100)
        world.cluster.reached = world.cluster.primary
        await asyncio.sleep(20)

    world = run(replace(HOURLY, late_s=30), 1, story)
    assert (states(world), world.executions) == ([(0, JobRunState.MISSED)], [])
