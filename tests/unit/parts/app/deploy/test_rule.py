"""Tests the rule of a deploy, with an interruption after every step."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import count, islice
from typing import Any

import pytest

from flightmode.model.app.deploy_record import DeployDrain, DeployRecord
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.deploy.rules.next_step import DeployInputs, DeployProgress, DeployStep, DeployStepKind
from flightmode.parts.app.machines.state import DeployMachineState, Problem, ServingProblem


@dataclass
class World:
    """Machines that serve release a."""

    broken: set[str] = field(default_factory=set)
    """Each is "RELEASE@MACHINE"."""
    crashing: str = ""
    """The "RELEASE@MACHINE" whose worker exits only after the switch has ended."""
    names: tuple[str, ...] = ("ams", "fra", "ber")
    record: DeployRecord = field(default_factory=lambda: DeployRecord(history=("0", "a")))
    migrations: int = 0
    failed: bool = False
    ages: str = "0a"
    """The releases, oldest first.  Each has the tasks of the earlier ones, and one more."""
    is_incompatible: bool = False
    """Whether the migration leaves a schema that the earlier releases don't fit."""
    kinds: list[DeployStepKind] = field(default_factory=list)
    """Of the last run's steps."""

    def __post_init__(self) -> None:
        self.machines = {
            name: DeployMachineState(name, "a", True, frozenset("0a"), has_workers=True) for name in self.names
        }

    @property
    def releases(self) -> str:
        return "".join(each.current for each in self.machines.values())

    def run(self, release: str, *, is_rollback: bool = False) -> Iterator[None]:
        """Pause wherever the run could be killed."""
        if not is_rollback:
            self.ages = self.ages.replace(release, "") + release
        self._save(next_step.begin_deploy(self.record, release, is_rollback=is_rollback))
        progress = DeployProgress()
        self.kinds = []
        for _ in range(100):
            self._check_workers()
            yield
            machines = list(self.machines.values())
            step = next_step.next_step(self.record, machines, DeployInputs(migrates=True), progress)
            if step.kind is DeployStepKind.END:
                self.failed = progress.failure is not None
                self._save(next_step.end_deploy(self.record, machines, progress))
                assert not self.paused or self.record.target
                return
            if step.kind is DeployStepKind.SWITCH:
                assert step.machines[0] in self.record.drained
                self._change(step.machines[0], current=step.release, has_passed=False)
                self._check_workers()
                yield
            if step.kind is DeployStepKind.SWITCH_ALL:
                yield from self._switch_all(step)
            self.kinds.append(step.kind)
            problems = {name: Problem(text) for name in step.machines if (text := self._do(step, name))}
            progress = next_step.record_step_result(progress, step, problems)
        raise AssertionError("it never ends")

    def _switch_all(self, step: DeployStep) -> Iterator[None]:
        """The hold pauses all workers.  A kill may come when only some machines have got the step."""
        for name in self.names:
            self._change(name, is_paused=True)
        for name in step.machines:
            self._change(name, current=step.release, has_passed=False)
            self._check_workers()
            yield

    def _check_workers(self) -> None:
        """No worker that runs may lack a task that some machine can queue."""
        working = {machine.current for machine in self.machines.values() if not machine.is_paused}
        assert working <= {max(self.releases, key=self.ages.index)}

    @property
    def paused(self) -> list[str]:
        return [machine.name for machine in self.machines.values() if machine.is_paused]

    def _do(self, step: DeployStep, name: str) -> str:
        machine = self.machines[name]
        problem = "sick" if f"{machine.current}@{name}" in self.broken else ""
        others = tuple(each for each in self.record.drains if each.machine != name)
        if step.kind is DeployStepKind.BUILD:
            self._change(name, built=machine.built | {step.release})
        elif step.kind is DeployStepKind.MIGRATE:
            assert step.release not in self.releases
            self.migrations += 1
            self._change(name, migrated=self.record.attempt)
            if self.is_incompatible:
                self._change(name, incompatible=self.record.attempt)
        elif step.kind is DeployStepKind.DRAIN:
            assert not others or self.broken
            self._save(replace(self.record, drains=(*others, DeployDrain(name, 0))))
        elif step.kind is DeployStepKind.UNDRAIN:
            assert machine.has_passed or machine.current == self.record.good
            self._save(replace(self.record, drains=others))
        elif step.kind is DeployStepKind.SWITCH:
            self._change(name, has_passed=not problem, is_paused=step.keeps_paused)
            assert len(self.paused) < len(self.names)
        elif step.kind is DeployStepKind.SWITCH_ALL:
            self._change(name, has_passed=not problem, is_paused=bool(problem))
        elif step.kind in (DeployStepKind.PAUSE, DeployStepKind.RESUME):
            self._change(name, is_paused=step.kind is DeployStepKind.PAUSE)
        elif step.kind is DeployStepKind.CHECK_WORKERS:
            assert name not in self.record.drained
            return "exits" if f"{machine.current}@{name}" == self.crashing else ""
        checks = (DeployStepKind.CHECK_HEALTH, DeployStepKind.SWITCH, DeployStepKind.SWITCH_ALL)
        return problem if step.kind in checks else ""

    def _change(self, name: str, **fields: Any) -> None:
        self.machines[name] = replace(self.machines[name], **fields)

    def _save(self, record: DeployRecord) -> None:
        self.record = replace(record, serial=record.serial + 1)

    def rollback(self) -> Iterator[None]:
        return self.run(next_step.find_rollback_release(self.record), is_rollback=True)


def killed(broken: str = "", *, in_rollback: bool = False, is_incompatible: bool = False) -> Iterator[World]:
    """Yield a world for each moment at which the run can be killed."""
    for lives in count(1):
        world = World({*broken.split()}, is_incompatible=is_incompatible)
        run = world.rollback() if in_rollback else world.run("b")
        if len(list(islice(run, lives))) < lives:
            assert lives > 5
            return
        yield world


@pytest.mark.slow_but_first
@pytest.mark.parametrize("broken", ["", "b@ams b@fra b@ber", "b@fra", "b@ber", "a@fra"])
def test_typed_again_it_ends_with_one_release_and_one_migration(broken: str) -> None:
    fails = "b@" in broken
    for world in killed(broken):
        list(world.run("b"))
        assert (world.releases, world.failed) == ("aaa" if fails else "bbb", fails)
        assert all(each.has_passed for each in world.machines.values())
        assert world.record.history == (("0", "a") if fails else ("0", "a", "b"))
        assert (world.migrations, world.record.drains, world.record.target) == (1, (), "")


@pytest.mark.parametrize(("name", "furthest"), [("ams", "baa"), ("fra", "bba"), ("ber", "bbb")])
def test_a_worker_that_crashes_after_the_undrain_takes_the_deploy_no_further(name: str, furthest: str) -> None:
    world = World(crashing=f"b@{name}")
    assert max(world.releases for _ in world.run("b")) == furthest
    assert (world.releases, world.failed, world.record.drains, world.paused) == ("aaa", True, (), [])


@pytest.mark.slow
def test_an_interrupted_deploy_can_be_rolled_back_or_replaced() -> None:
    for world in killed():
        list(world.rollback())
        assert (world.releases, world.record.history, world.record.drains) == (
            "aaa",
            ("0", "a"),
            (),
        )
    for world in killed():
        list(world.run("c"))
        assert (world.releases, world.record.history[1:]) == ("ccc", ("a", "c"))


def test_an_interrupted_rollback_goes_back_only_one_release() -> None:
    for world in killed(in_rollback=True):
        list(world.rollback())
        assert (world.releases, world.record.history, world.migrations) == ("000", ("0",), 0)


def test_if_the_old_release_fails_too_the_new_one_stays_where_it_works() -> None:
    world = World(names=("ams", "fra"))
    for _ in world.run("b"):
        if world.releases == "ba":
            world.broken = {"b@fra", "a@fra", "a@ams"}
    assert (world.releases, world.failed, world.record.target) == ("ba", True, "b")


def test_only_the_newer_workers_take_tasks_in_a_deploy_and_in_a_rollback() -> None:
    world = World(names=("ams", "fra"))
    for run, mixed in ((world.run("b"), ("ba", "fra")), (None, ("ab", "ams"))):
        seen = {(world.releases, *world.paused) for _ in run or world.rollback()}
        assert mixed in seen
        assert world.paused == []


def test_a_machine_that_has_missed_a_deploy_pauses_before_its_build() -> None:
    world = World()
    world.machines["fra"] = DeployMachineState("fra", "0", True, frozenset("0"), has_workers=True)
    record = next_step.begin_deploy(world.record, "a", is_rollback=False)
    inputs = DeployInputs(is_catch_up=True)
    step = next_step.next_step(record, list(world.machines.values()), inputs, DeployProgress())
    assert step == DeployStep(DeployStepKind.PAUSE, ("fra",))


def test_a_machine_that_was_left_paused_is_resumed() -> None:
    world = World()
    world.machines["fra"] = replace(world.machines["fra"], is_paused=True)
    list(world.run("a"))
    assert (world.releases, world.paused) == ("aaa", [])


def test_five_releases_are_kept_and_each_new_deploy_migrates() -> None:
    world = World()
    for release in "bcdefc":
        list(world.run(release))
    assert (world.record.history, world.migrations) == (tuple("bdefc"), 6)


def test_machines_without_customers_come_first() -> None:
    order = next_step.sort_idle_first(["up", "user", "own", "sick"], {"sick"}, {"own"}, {"user"})
    assert order == ["sick", "own", "user", "up"]


def test_after_an_incompatible_migration_all_machines_switch_at_once_without_a_drain() -> None:
    world = World(is_incompatible=True)
    list(world.run("b"))
    assert world.kinds[-2:] == [DeployStepKind.MIGRATE, DeployStepKind.SWITCH_ALL]
    world.is_incompatible = False
    list(world.run("c"))
    assert (world.releases, world.kinds.count(DeployStepKind.DRAIN)) == ("ccc", 3)
    assert DeployStepKind.SWITCH_ALL not in world.kinds


def test_a_killed_deploy_with_an_incompatible_schema_switches_before_anything_else() -> None:
    for world in killed(is_incompatible=True):
        is_failing = world.migrations == 1 and "a" in world.releases
        list(world.run("b"))
        assert (world.kinds[0] is DeployStepKind.SWITCH_ALL) == is_failing
        assert (world.releases, world.migrations, world.failed, world.paused) == ("bbb", 1, False, [])
        assert all(each.has_passed for each in world.machines.values())
        assert (world.record.history, world.record.drains, world.record.target) == (("0", "a", "b"), (), "")


@pytest.mark.parametrize("broken", ["b@ams", "b@ber", "b@ams b@fra"])
def test_a_failed_release_stays_while_it_serves_somewhere_and_the_old_one_does_not_fit(broken: str) -> None:
    for world in killed(broken, is_incompatible=True):
        list(world.run("b"))
        assert (world.releases, world.failed, world.record.good, world.paused) == ("bbb", True, "b", [])
        assert all(f"b@{name}" in broken for name in world.record.drained)
        list(world.rollback())
        assert (world.releases, world.record.history, world.record.drains) == ("aaa", ("0", "a"), ())


def test_a_release_that_serves_nowhere_goes_back_even_after_an_incompatible_migration() -> None:
    for world in killed("b@ams b@fra b@ber", is_incompatible=True):
        list(world.run("b"))
        assert (world.releases, world.failed, world.migrations, world.paused) == ("aaa", True, 1, [])
        assert (world.record.history, world.record.drains, world.record.target) == (("0", "a"), (), "")


@pytest.mark.parametrize(
    ("current", "migrated", "incompatible", "problem", "stays"),
    [
        ("b", "b.7", "b.7", ServingProblem("a worker keeps exiting"), True),
        ("b", "b.7", "b.7", Problem("the web server keeps exiting"), False),
        ("a", "b.7", "b.7", ServingProblem("a worker keeps exiting"), False),
        ("b", "b.7", "a.3", ServingProblem("a worker keeps exiting"), False),
        ("b", "a.3", "b.7", ServingProblem("a worker keeps exiting"), False),
    ],
)
def test_only_a_release_that_serves_pages_on_its_own_incompatible_schema_is_kept(
    current: str, migrated: str, incompatible: str, problem: Problem, stays: bool
) -> None:
    record = DeployRecord(history=("a",), target="b", attempt="b.7")
    machine = DeployMachineState("ams", current, False, frozenset("ab"), migrated, incompatible=incompatible)
    assert next_step.keeps_failed_release(record, [machine], DeployProgress(problems={"ams": problem})) == stays


def test_a_failed_repair_returns_to_the_release_that_fits_the_schema() -> None:
    world = World({"b@ber", "c@ams", "c@fra", "c@ber"}, is_incompatible=True)
    list(world.run("b"))
    world.is_incompatible = False
    list(world.run("c"))
    assert (world.releases, world.failed) == ("bbb", True)
