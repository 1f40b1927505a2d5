"""Decides the next step of a deploy.  Pure.

It needs only what the machines say, and what this run has seen.  So a run may be killed after any
step: the next one starts with an empty `DeployProgress`, and finds its way.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from flightmode.errors import NoEarlierRelease
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.parts.app.machines.state import (
    UNFINISHED,
    DeployMachineState,
    Problem,
    Problems,
    ServingProblem,
    find_running_release,
)

KEPT: Final = 5
"""How many releases stay on the machines."""


@dataclass(frozen=True, slots=True)
class DeployInputs:
    """What does not change during a run."""

    migrates: bool = False
    left_out: tuple[str, ...] = ()
    drained_by_user: frozenset[str] = frozenset()
    checks_release: bool = False
    """Whether the built release is loaded, to check its settings."""
    compares_errors: bool = False
    """Whether the first machine is a canary, whose errors decide if the others follow."""
    is_catch_up: bool = False
    pauses: bool = False
    """Whether visitors get the maintenance page from the migration until the switch."""
    compares_all: bool = False
    """Whether the machines are judged again when all have the release, and so its workers run."""


class DeployStepKind(Enum):
    """The kinds of steps, in the order of a deploy.  DRAIN, SWITCH and UNDRAIN are repeated for each machine."""

    BUILD = auto()
    COPY_STATIC_FILES = auto()
    """Give every machine the static files."""
    CHECK_RELEASE = auto()
    """Load the built release, and judge its settings."""
    MIGRATE = auto()
    SWITCH_ALL = auto()
    """After an incompatible migration: switch all machines at once, without drains, while requests are held."""
    CHECK_HEALTH = auto()
    DRAIN = auto()
    PAUSE = auto()
    """Keep these machines' workers from taking tasks, which a newer release is about to queue, or still queues."""
    SWITCH = auto()
    """Change the link, restart, and check.  Without a release: stop."""
    RESUME = auto()
    UNDRAIN = auto()
    COMPARE_ERRORS = auto()
    """Compare what the customers of these machines get with what the others get."""
    CHECK_WORKERS = auto()
    """Wait until the workers have stayed up long enough since their switch."""
    DRAIN_LEFT_OUT = auto()
    """Drain the machines that were left out, so that they don't return with another release."""
    END = auto()


@dataclass(frozen=True, slots=True)
class DeployStep:
    """One thing to do, on these machines at the same time."""

    kind: DeployStepKind
    machines: tuple[str, ...] = ()
    release: str = ""
    keeps_paused: bool = False
    """Whether the workers of a switched machine go on waiting."""


@dataclass(frozen=True, slots=True)
class DeployFailure:
    """Why a run goes back."""

    kind: DeployStepKind
    machine: str
    problem: Problem


@dataclass(frozen=True, slots=True)
class DeployProgress:
    """What this run has seen."""

    healthy: frozenset[str] = frozenset()
    """The machines that have passed their last check."""
    problems: Problems = field(default_factory=dict)
    """The machines that have failed their last check, or the step that made the run go back."""
    drained: frozenset[str] = frozenset()
    """The machines whose requests this run has waited for.  The record names a drain before that."""
    undrained: frozenset[str] = frozenset()
    """Their drains stay in the record if a rollback could not end them."""
    switched: frozenset[str] = frozenset()
    """The machines on which the target was started, whether or not it passed."""
    taken_back: frozenset[str] = frozenset()
    """The machines that were switched back after the failure."""
    paused: frozenset[str] = frozenset()
    """The machines whose workers this run has paused.  An earlier run may have died within that step."""
    resumed: frozenset[str] = frozenset()
    steady: frozenset[str] = frozenset()
    """The switched machines that have had their CHECK_WORKERS."""
    has_drained_left_out: bool = False
    has_copied_static_files: bool = False
    has_checked_release: bool = False
    compared: frozenset[str] = frozenset()
    """The machines that had the target at the last comparison."""
    failure: DeployFailure | None = None
    """The first failure.  From then on, the run goes back."""


def begin_deploy(record: DeployRecord, release: str, *, is_rollback: bool) -> DeployRecord:
    """Begin a deploy or rollback, or continue the same one."""
    if (record.target, record.is_rollback) == (release, is_rollback):
        return record
    attempt = f"{release}.{record.serial}"
    return replace(record, target=release, is_rollback=is_rollback, attempt=attempt)


def end_deploy(record: DeployRecord, machines: Sequence[DeployMachineState], progress: DeployProgress) -> DeployRecord:
    """Return the record after `DeployStepKind.END`.  It stays open if a failed release could not go back.

    A failed release that is kept counts as the good one.  So if the next deploy fails, it returns to this release.
    """
    target = record.target
    history = record.history
    if progress.failure is not None and not keeps_failed_release(record, machines, progress):
        if _rollback_targets(record, machines):
            return record
    elif record.is_rollback:
        history = history[: history.index(target) + 1]
    else:
        history = (*(release for release in history if release != target), target)[-KEPT:]
    return replace(record, history=history, target="", is_rollback=False, attempt="" if history else record.attempt)


def find_rollback_release(record: DeployRecord) -> str:
    """Return the release to which `rollback` goes.  Raises NoEarlierRelease."""
    if record.is_rollback:
        return record.target
    is_interrupted = record.target not in ("", record.good)
    earlier = record.history if is_interrupted else record.history[:-1]
    if not earlier:
        why = f"{record.good} is the oldest one on the machines" if record.good else ""
        raise NoEarlierRelease(
            f"there is no earlier release: {why or 'no deploy has succeeded yet'}.\n"
            "You can deploy any commit with --commit.",
            changed_nothing=True,
        )
    return earlier[-1]


def next_step(
    record: DeployRecord, machines: Sequence[DeployMachineState], inputs: DeployInputs, progress: DeployProgress
) -> DeployStep:
    """Return what to do next for `record.target`."""
    if progress.failure is None:
        step = _next_forward_step(record, machines, inputs, progress)
    else:
        step = _next_backward_step(record, machines, inputs, progress)
    # The hold has paused all workers, and each machine resumes its own.
    if step is not None and step.kind is DeployStepKind.MIGRATE and record.may_be_incompatible:
        return step
    if step is None or step.kind is not DeployStepKind.SWITCH_ALL:
        step = _keep_tasks_from_older_workers(step, record, machines, progress)
    if step is not None:
        return step
    if inputs.left_out and not progress.has_drained_left_out and (progress.failure is None or progress.switched):
        return DeployStep(DeployStepKind.DRAIN_LEFT_OUT, inputs.left_out)
    return DeployStep(DeployStepKind.END)


def record_step_result(progress: DeployProgress, step: DeployStep, problems: Problems) -> DeployProgress:
    """Return the progress after a step.  The first problem of the release makes the run go back."""
    progress = _mark_step_done(progress, step)
    if step.kind in (DeployStepKind.CHECK_HEALTH, DeployStepKind.SWITCH, DeployStepKind.SWITCH_ALL):
        progress = _record_health(progress, step.machines, problems)
    if progress.failure is not None:
        return progress
    for name, problem in problems.items():
        # A machine that was unhealthy before its switch stops nothing: the new release may be its repair.
        if step.kind is not DeployStepKind.CHECK_HEALTH or name in progress.switched:
            progress = _record_health(progress, [name], {name: problem})
            return replace(progress, failure=DeployFailure(step.kind, name, problem))
    return progress


def _mark_step_done(progress: DeployProgress, step: DeployStep) -> DeployProgress:
    names = frozenset(step.machines)
    is_going_back = progress.failure is not None
    if step.kind is DeployStepKind.SWITCH and not step.keeps_paused:
        progress = replace(progress, paused=progress.paused - names)
    match step.kind:
        case DeployStepKind.PAUSE:
            return replace(progress, paused=progress.paused | names, resumed=progress.resumed - names)
        case DeployStepKind.RESUME:
            return replace(progress, paused=progress.paused - names, resumed=progress.resumed | names)
        case DeployStepKind.COPY_STATIC_FILES:
            return replace(progress, has_copied_static_files=True)
        case DeployStepKind.CHECK_RELEASE:
            return replace(progress, has_checked_release=True)
        case DeployStepKind.DRAIN:
            return replace(progress, drained=progress.drained | names)
        case DeployStepKind.SWITCH if is_going_back:
            return replace(progress, taken_back=progress.taken_back | names)
        case DeployStepKind.SWITCH:
            return replace(progress, switched=progress.switched | names)
        case DeployStepKind.MIGRATE:
            # Its hold may have paused the workers again.
            return replace(progress, resumed=frozenset())
        case DeployStepKind.SWITCH_ALL:
            progress = replace(progress, paused=progress.paused - names, steady=progress.steady | names)
            return replace(progress, switched=progress.switched | names)
        case DeployStepKind.UNDRAIN:
            if not is_going_back:
                # A release may fail only with customers, so it is checked again before the next step.
                progress = _forget_health(progress, progress.switched)
            return replace(progress, drained=progress.drained - names, undrained=progress.undrained | names)
        case DeployStepKind.COMPARE_ERRORS:
            return replace(progress, compared=names)
        case DeployStepKind.CHECK_WORKERS:
            return replace(progress, steady=progress.steady | names)
        case DeployStepKind.DRAIN_LEFT_OUT:
            return replace(progress, has_drained_left_out=True)
        case _:
            # The machines themselves remember a build.
            return progress


def _record_health(progress: DeployProgress, checked: Collection[str], problems: Problems) -> DeployProgress:
    progress = _forget_health(progress, checked)
    passed = {name for name in checked if name not in problems}
    return replace(progress, healthy=progress.healthy | passed, problems={**progress.problems, **problems})


def _forget_health(progress: DeployProgress, names: Collection[str]) -> DeployProgress:
    problems = {name: problem for name, problem in progress.problems.items() if name not in names}
    return replace(progress, healthy=progress.healthy.difference(names), problems=problems)


def is_recovery(record: DeployRecord, machines: Sequence[DeployMachineState], *, was_seen_serving: bool) -> bool:
    """Whether a deploy brings back a site whose machines have lost their releases.  No finding may delay that.

    New machines remember nothing, so `was_seen_serving` comes from the owner's directory.
    """
    return (bool(record.good) or was_seen_serving) and not find_running_release(record, machines)


def is_unstarted(record: DeployRecord, machines: Sequence[DeployMachineState]) -> bool:
    """Whether the target's next start may be the one in which a start script migrates.

    Machines switch one after another, and a failure ends that.  So no other machine starts the target meanwhile.
    """
    has_passed = any(machine.current == record.target and machine.has_passed for machine in machines)
    return record.target != record.good and not record.is_rollback and not has_passed


def is_schema_incompatible(record: DeployRecord, machines: Sequence[DeployMachineState]) -> bool:
    """Whether this deploy's migration is complete, and has left a schema that the earlier releases don't fit."""
    if record.may_be_incompatible:
        return any(machine.migrated == record.attempt or machine.current == record.target for machine in machines)
    return any(machine.incompatible == machine.migrated == record.attempt != "" for machine in machines)


def keeps_failed_release(
    record: DeployRecord, machines: Sequence[DeployMachineState], progress: DeployProgress
) -> bool:
    """Whether a release that has failed stays, because it serves pages somewhere, and the old one no longer could."""
    serving = _list_serving(progress)
    serves = any(machine.current == record.target and machine.name in serving for machine in machines)
    return serves and is_schema_incompatible(record, machines)


def _list_serving(progress: DeployProgress) -> list[str]:
    """Return the machines whose web server is healthy."""
    failed = (name for name, problem in progress.problems.items() if isinstance(problem, ServingProblem))
    return sorted(progress.healthy.union(failed))


def sort_idle_first(
    names: Iterable[str], failing: Collection[str], drained_by_deploy: Collection[str], drained_by_user: Collection[str]
) -> list[str]:
    """Put the machines first that serve no customers: the failing ones, then the drained ones."""
    return sorted(
        names, key=lambda name: (name not in failing, name not in drained_by_deploy, name not in drained_by_user)
    )


def _keep_tasks_from_older_workers(
    step: DeployStep | None, record: DeployRecord, machines: Sequence[DeployMachineState], progress: DeployProgress
) -> DeployStep | None:
    """Return `step`, or the PAUSE or RESUME that must come before it.

    A worker discards a task that it does not know.  So while the machines have different releases, only the workers of
    the newest one run.  A deploy pauses the others before its first switch.  A rollback resumes them after its last.
    A machine that has missed a deploy pauses at once, before its build.
    """
    releases = {machine.name: machine.current for machine in machines if machine.has_workers}
    is_switch = step is not None and step.kind is DeployStepKind.SWITCH and step.machines[0] in releases
    if step is not None and is_switch:
        # The pause must come first, so judge by the releases as they will be after this switch.
        releases[step.machines[0]] = step.release
    newest = max(releases.values(), key=lambda release: _rank_release(record, release), default="")
    older = [name for name, release in releases.items() if release not in ("", newest)]
    if unpaused := tuple(name for name in older if name not in progress.paused):
        return DeployStep(DeployStepKind.PAUSE, unpaused)
    if step is not None and is_switch:
        return replace(step, keeps_paused=step.machines[0] in older)
    paused = (machine.name for machine in machines if machine.is_paused and machine.name not in progress.resumed)
    if due := tuple(name for name in paused if name not in older):
        return DeployStep(DeployStepKind.RESUME, due)
    return step


def _rank_release(record: DeployRecord, release: str) -> int:
    """A newer release ranks higher.  One that the history lacks is that of an interrupted deploy."""
    if not release:
        return -1
    if release == record.target and not record.is_rollback:
        return len(record.history) + 1
    return record.history.index(release) if release in record.history else len(record.history)


def _next_forward_step(
    record: DeployRecord, machines: Sequence[DeployMachineState], inputs: DeployInputs, progress: DeployProgress
) -> DeployStep | None:
    """Return the first step of a deploy that is still to do, or None if all machines have the target."""
    release = record.target
    names = tuple(machine.name for machine in machines)
    if lacking := tuple(machine.name for machine in machines if release not in machine.built):
        return DeployStep(DeployStepKind.BUILD, lacking, release)
    # The old release is failing, so a run that continues must not repeat the checks first.
    unswitched = tuple(machine.name for machine in machines if machine.current != release)
    is_incompatible = is_schema_incompatible(record, machines)
    if unswitched and is_incompatible:
        return DeployStep(DeployStepKind.SWITCH_ALL, unswitched, release)
    is_new = release != record.good and not record.is_rollback
    has_migrated = is_incompatible or any(machine.migrated == record.attempt for machine in machines)
    migrating = next((machine for machine in machines if machine.incompatible == UNFINISHED), machines[0])
    migration = DeployStep(DeployStepKind.MIGRATE, (migrating.name,), release)
    needs_migration = inputs.migrates and is_new and not has_migrated
    if needs_migration and record.may_be_incompatible:
        return migration
    if not progress.has_copied_static_files:
        return DeployStep(DeployStepKind.COPY_STATIC_FILES, names, release)
    if inputs.checks_release and not record.is_rollback and not progress.has_checked_release:
        return DeployStep(DeployStepKind.CHECK_RELEASE, names, release)
    if needs_migration:
        return migration
    if unchecked := tuple(name for name in names if name not in progress.healthy and name not in progress.problems):
        return DeployStep(DeployStepKind.CHECK_HEALTH, unchecked, release)
    done = [
        machine.name
        for machine in machines
        if machine.current == release and machine.has_passed and machine.name in progress.healthy
    ]
    waiting = {name: release for name in names if name not in done}
    if undrain := _next_undrain_step(done, record, progress):
        return undrain
    # A lone machine is judged only when it goes back.  After a deploy, the steward watches it.
    can_compare = bool(waiting) or (len(machines) == 1 and record.is_rollback)
    is_canary_due = inputs.compares_errors and can_compare and not progress.compared
    is_last_due = inputs.compares_all and not waiting and progress.compared != set(done)
    if done and release != record.good and (is_canary_due or is_last_due):
        return DeployStep(DeployStepKind.COMPARE_ERRORS, tuple(done), release)
    unproven = progress.switched - progress.steady
    if with_workers := tuple(machine.name for machine in machines if machine.has_workers and machine.name in unproven):
        return DeployStep(DeployStepKind.CHECK_WORKERS, with_workers, release)
    return _next_switch_step(waiting, record, inputs, progress)


def _next_backward_step(
    record: DeployRecord, machines: Sequence[DeployMachineState], inputs: DeployInputs, progress: DeployProgress
) -> DeployStep | None:
    """Return the next step after a failure: each changed machine is drained, switched back and undrained."""
    if keeps_failed_release(record, machines, progress):
        return _next_undrain_step(_list_serving(progress), record, progress)
    # The release may serve where an earlier run has started it.
    checked = progress.healthy.union(progress.problems)
    started = (machine.name for machine in machines if machine.current == record.target)
    unchecked = tuple(name for name in started if name not in checked)
    if unchecked and is_schema_incompatible(record, machines):
        return DeployStep(DeployStepKind.CHECK_HEALTH, unchecked, record.target)
    waiting = _rollback_targets(record, machines)
    # An earlier run may have been killed between the link and the restart.
    good = record.good
    for machine in machines:
        is_unsure = good not in ("", record.target) and machine.current == good and not machine.has_passed
        if is_unsure and machine.name not in progress.taken_back:
            waiting[machine.name] = good
    # A machine with an even older release stays drained.
    done = [machine.name for machine in machines if machine.current in (good, "") and machine.name not in waiting]
    if any(name in progress.problems for name in progress.taken_back):
        # The old release fails too.  Machines on which the new one works are all that is left.
        waiting = {name: release for name, release in waiting.items() if name in progress.problems}
    return _next_undrain_step(done, record, progress) or _next_switch_step(waiting, record, inputs, progress)


def _rollback_targets(record: DeployRecord, machines: Sequence[DeployMachineState]) -> dict[str, str]:
    """Return the release to which each machine must go back.  An empty one stops it."""
    good = record.good
    targets = {}
    for machine in machines:
        if record.target == good or machine.current in (good, ""):
            continue
        if good in machine.built:
            targets[machine.name] = good
        elif machine.current == record.target or machine.current not in record.history:
            targets[machine.name] = ""
    return targets


def _next_undrain_step(done: Sequence[str], record: DeployRecord, progress: DeployProgress) -> DeployStep | None:
    drained = [name for name in done if name in progress.drained | (record.drained - progress.undrained)]
    return DeployStep(DeployStepKind.UNDRAIN, (drained[0],)) if drained else None


def _next_switch_step(
    waiting: Mapping[str, str], record: DeployRecord, inputs: DeployInputs, progress: DeployProgress
) -> DeployStep | None:
    """Switch a machine that is drained, or else drain the next one.  `waiting` has the release for each."""
    if not waiting:
        return None
    order = sort_idle_first(waiting, progress.problems, record.drained, inputs.drained_by_user)
    for name in order:
        if name in progress.drained:
            return DeployStep(DeployStepKind.SWITCH, (name,), waiting[name])
    return DeployStep(DeployStepKind.DRAIN, (order[0],), waiting[order[0]])
