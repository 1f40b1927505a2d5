"""Turns the machines' reports into findings about the workers, the web server and the application's files."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from flightmode.health import worker_finding_codes as codes
from flightmode.health.customer_impact import is_rolling_out
from flightmode.health.facts import SILENT_S, CustomerEvidence, HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.app.app_report import (
    AppReport,
    KilledTaskState,
    LocalFiles,
    StallState,
    WorkerReport,
    WorkerState,
)
from flightmode.model.app.releases import OrderKind, ReleasesRecord
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.text.printable import escape_unprintable

_KILLED_TASK_OUTCOMES: Final[Mapping[str, str]] = {
    KilledTaskState.ASIDE: "Flightmode has set it aside, and will try it again",
    KilledTaskState.STAYS_ASIDE: "Flightmode has tried it again, and keeps it aside until a deploy or restart",
    KilledTaskState.FAILED: "RQ keeps it among its failed jobs",
}


@dataclass(frozen=True, slots=True)
class AppMachine:
    """What a node knows of the application on one machine."""

    name: str
    report: AppReport | None
    why_unknown: str = ""
    awaits_provision: bool = False
    """Whether its proxy is alive, but does not know of the application yet."""


def list_app_machines(evidence: CustomerEvidence) -> list[AppMachine]:
    """Return each machine that flightmode.toml gives the application, with its fresh report."""
    return [_find_report(evidence, name) for name in evidence.expected.app_machines]


def _find_report(evidence: CustomerEvidence, name: str) -> AppMachine:
    heartbeats = [heartbeat for heartbeat in evidence.proxies if heartbeat.proxy == name and heartbeat.ago_s < SILENT_S]
    for heartbeat in sorted(heartbeats, key=attrgetter("ago_s")):
        if heartbeat.traffic is not None and (report := heartbeat.traffic.app) is not None:
            if report.problem:
                return AppMachine(name, None, f"it can't see them: {escape_unprintable(report.problem)}")
            return AppMachine(name, report)
    if heartbeats:
        return AppMachine(name, None, "`provision` has not reached it", awaits_provision=True)
    return AppMachine(name, None, "its proxy does not report")


def check_workers(facts: HealthFacts) -> Iterator[Finding]:
    """Check that each worker runs where it should.  None is expected before the first deploy."""
    machines = list_app_machines(facts.evidence)
    expected = facts.evidence.expected.workers
    deployed = {machine.name: machine.report for machine in machines if machine.report and machine.report.release}
    is_changing = is_rolling_out(facts)
    for machine in machines:
        if machine.report is not None:
            yield from _check_machine(machine.name, machine.report, expected if deployed else ())
        elif expected and not (machine.awaits_provision and is_changing):
            text = f"the state of the workers on {machine.name} is unknown: {machine.why_unknown}"
            yield codes.WorkersUnseen.build_finding(text, machine.name)
    yield from _check_duplicate_workers(facts.evidence.expected.run_once, deployed)
    yield from _check_queues(list(deployed.values()))
    # A machine that has not reported yet may be the one that does the work.
    if facts.evidence.listened_s >= SILENT_S or all(machine.report for machine in machines):
        workers = [worker for report in deployed.values() for worker in report.workers]
        yield from _check_singleton_running(workers)
        yield from _check_paused_workers(workers, facts.evidence.releases)


def _check_machine(machine: str, report: AppReport, expected: Sequence[str]) -> Iterator[Finding]:
    workers = report.workers if report.release else ()
    for worker in workers:
        yield from _check_worker_state(machine, worker)
        yield from _check_stall(machine, worker)
    if report.is_held and report.release:
        text = f"the workers and jobs on {machine} wait until it is known to have the wanted release"
        yield codes.WorkersUnseen.build_finding(text, machine)
    installed = {worker.name for worker in workers}
    if missing := [name for name in expected if name not in installed]:
        what = f"the worker {', '.join(missing)}" if report.release else "a release"
        text = f"{machine} lacks {what}, so it does not do all background work"
        # The cluster itself gives a release to a machine that has none.
        yield codes.WorkersUnseen.build_finding(text, machine, "flightmode provision" if report.release else None)


def _check_worker_state(machine: str, worker: WorkerReport) -> Iterator[Finding]:
    name = escape_unprintable(worker.name)
    why = escape_unprintable(worker.why)
    subject = f"the worker {name} on {machine}"
    if worker.state == WorkerState.CRASHING:
        yield codes.WorkerCrashes.build_finding(f"{subject} keeps crashing: {why}", machine)
    elif worker.state == WorkerState.STOPPED:
        # The name comes from the machine, and a person may paste this command.
        is_plain = name.isascii() and name.replace("-", "").isalnum()
        remedy = f"flightmode restart --worker={name}" if is_plain else None
        yield codes.WorkerStopped.build_finding(f"{subject} is stopped", machine, remedy)
    elif worker.state not in tuple(WorkerState):
        yield codes.WorkersUnseen.build_finding(f"{subject} is {escape_unprintable(worker.state)}", machine)
    elif why and worker.stall != StallState.RESTARTED:
        yield codes.WorkerKilled.build_finding(f"{subject} {why}", machine)


def _check_stall(machine: str, worker: WorkerReport) -> Iterator[Finding]:
    subject = f"the worker {escape_unprintable(worker.name)} on {machine}"
    queue = f"the queue {escape_unprintable(worker.stalled_queue)}"
    if worker.stall == StallState.RESTARTED:
        text = f"{subject} was idle, but took no tasks from {queue}, so Flightmode has restarted it"
        yield codes.WorkerRestarted.build_finding(text, machine)
    elif worker.stall == StallState.UNCURED:
        yield codes.WorkerStalled.build_finding(
            f"{subject} takes no tasks from {queue}: a restart did not help", machine
        )
    elif worker.stall == StallState.UNEXPLAINED:
        text = f"tasks wait in {queue}, and none is taken: {subject} may be busy, so it is not restarted"
        yield codes.TasksWait.build_finding(text, machine)


def _check_queues(reports: Sequence[AppReport]) -> Iterator[Finding]:
    """The machines share their queues, so each queue and each task has one finding."""
    by_age = sorted((late for report in reports for late in report.late_queues), key=attrgetter("age_s"))
    for queue, late in sorted({late.queue: late for late in by_age}.items()):
        text = (
            f"the queue {escape_unprintable(queue)} falls behind: it has {format_count(late.length, 'task')}, "
            f"and the oldest has waited {humanize_duration(late.age_s)}"
        )
        yield codes.QueueFallsBehind.build_finding(text)
    for task in {task.id: task for report in reports for task in report.killed_tasks}.values():
        subject = escape_unprintable(f"the task {task.name} ({task.id}) of the queue {task.queue}")
        outcome = _KILLED_TASK_OUTCOMES.get(task.state, "it waits")
        yield codes.TaskExhaustsMemory.build_finding(f"{subject} was killed when memory ran out: {outcome}")


def _check_duplicate_workers(run_once: Sequence[str], reports: Mapping[str, AppReport]) -> Iterator[Finding]:
    """A singleton can run twice after `upgrade` or a failed `provision`, which install flightmode.toml but no units."""
    for name in run_once:
        running_on = [
            machine
            for machine, report in reports.items()
            if any(worker.name == name and worker.state == WorkerState.RUNNING for worker in report.workers)
        ]
        if len(running_on) > 1:
            text = f"the worker {name} must run once, but runs on {' and '.join(running_on)}"
            yield codes.WorkerRunsTwice.build_finding(text)


def _check_singleton_running(workers: list[WorkerReport]) -> Iterator[Finding]:
    idle = (WorkerState.WAITING, WorkerState.STOPPED)
    for name in sorted({worker.name for worker in workers if worker.runs_once}):
        if all(worker.state in idle for worker in workers if worker.name == name):
            text = f"the worker {escape_unprintable(name)} must run once, but no machine is seen to run it"
            yield codes.WorkerNowhere.build_finding(text)


def _check_paused_workers(workers: list[WorkerReport], releases: ReleasesRecord | None) -> Iterator[Finding]:
    """An interrupted deploy leaves workers paused.  One of them may hold a lease, or the other machine may be lost."""
    order = None if releases is None else releases.order
    if order is not None and order.request.kind is not OrderKind.CATCH_UP:
        return
    idle = (WorkerState.PAUSED, WorkerState.WAITING, WorkerState.STOPPED)
    for name in sorted({worker.name for worker in workers if worker.state == WorkerState.PAUSED}):
        if all(worker.state in idle for worker in workers if worker.name == name):
            text = f"the worker {escape_unprintable(name)} is paused until a deploy ends, and no machine does its work"
            yield codes.WorkerNowhere.build_finding(text)


def check_web_restarts(facts: HealthFacts) -> Iterator[Finding]:
    """Report each web server that was restarted recently because it hung."""
    for machine in list_app_machines(facts.evidence):
        if machine.report is not None and machine.report.was_web_restarted:
            text = f"the application on {machine.name} stopped answering, so Flightmode has restarted it"
            yield codes.WebServerRestarted.build_finding(text, machine.name)


def check_local_files(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the application keeps no data in its home."""
    for machine in list_app_machines(facts.evidence):
        files = machine.report and machine.report.files
        if files and files.count:
            text = f"only {machine.name} has {describe_files(files)}: a lost machine loses them"
            yield codes.FilesOnOneMachine.build_finding(text, machine.name)


def describe_files(files: LocalFiles) -> str:
    """Say how many files there are, and where."""
    count = ("at least " if files.is_partial else "") + format_count(files.count, "file")
    where = "such as the SQLite database" if files.has_sqlite else "mostly in" if files.count > 1 else "in"
    return f"{count} of your application, {where} {escape_unprintable(files.example)}"
