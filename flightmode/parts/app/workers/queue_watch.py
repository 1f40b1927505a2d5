"""Tracks the workers' queues: where they are, how old their tasks are, and which tasks get killed.

A *look* is one run of the stall guard, once a minute.  `rules/backlogs.py` and `rules/memory_kills.py` decide.  Every
machine watches its own workers' queues, so two machines may try to move the same task.  The second finds it gone.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from flightmode.model.app.app_report import KilledTask, LateQueue, QueuesReport
from flightmode.parts.app.workers.queue_layouts import QueueLayout, learn_layouts
from flightmode.parts.app.workers.rules.backlogs import Backlog, extend_backlog
from flightmode.parts.app.workers.rules.crashes import KILLED_S
from flightmode.parts.app.workers.rules.memory_kills import KillHistory, ReturnedTask, decide_moves
from flightmode.parts.app.workers.task_lists import TaskLists
from flightmode.parts.app.workers.worker_processes import WorkerProgram, read_loss_counter
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

_UNWATCHED_LOOKS: Final = 3
"""A worker is reported as unwatched if its queues are still unknown after this many looks."""
_ABSENT_S: Final = 600.0
"""How long a stopped worker's queues are still watched."""
_FAILED_JOB_S: Final = 86400.0
"""How long a killed job of RQ is reported, if it stays among the failed ones."""


class _Event(Enum):
    """What has happened to a worker since the last look."""

    STARTED = auto()
    KILLED = auto()
    """Its main process is gone, and the OOM killer has run."""
    CHILD_KILLED = auto()


@dataclass(frozen=True, slots=True)
class WatchedWorker:
    """What is remembered of one worker."""

    process: str = ""
    """Empty while its unit runs no known library."""
    loss_counter: int = 0
    """See `read_loss_counter`.  It also shows a child that began and died between two looks."""
    ran_s: float = 0.0
    layout: QueueLayout | None = None
    silent_looks: int = 0
    """The number of consecutive looks that have not learned this process's layout."""
    lost_child_s: float | None = None
    """When Celery's pool last lost a process to the OOM killer."""


@dataclass(frozen=True, slots=True)
class WatchedQueue:
    """What is remembered of one queue."""

    name: str
    backlogs: dict[str, Backlog] = field(default_factory=dict)
    """By the key of each list that has tasks."""
    kills: KillHistory = field(default_factory=KillHistory)
    aside: tuple[KilledTask, ...] = ()
    failed_jobs: tuple[tuple[float, KilledTask], ...] = ()
    """RQ's killed jobs, each with the time at which it was first seen."""


@dataclass(frozen=True, slots=True)
class QueueWatch:
    """What is remembered between looks."""

    workers: dict[str, WatchedWorker] = field(default_factory=dict)
    queues: dict[str, WatchedQueue] = field(default_factory=dict)
    memory_kills: int | None = None
    """The kernel's count of OOM kills at the last look."""
    report: QueuesReport = field(default_factory=QueuesReport)

    @property
    def layouts(self) -> dict[str, QueueLayout]:
        return {name: worker.layout for name, worker in self.workers.items() if worker.layout}


def update_workers(
    connection: BlockingCacheConnection,
    before: QueueWatch,
    names: Collection[str],
    programs: Mapping[str, WorkerProgram],
    now_s: float,
) -> QueueWatch:
    """Learn the layouts that are not known yet.  `names` has every unit with a process.  Raises OSError."""
    workers = {}
    asked = []
    may_scan = False
    for name in {*names, *before.workers}:
        program = programs.get(name)
        worker = _follow_process(before.workers.get(name, WatchedWorker()), program, now_s)
        if name in names or worker.layout:
            workers[name] = worker
        if program is not None and worker.silent_looks:
            is_due = is_question_due(worker.silent_looks)
            may_scan |= is_due
            if is_due or program.library != "celery":
                asked.append(program)
    layouts = learn_layouts(connection, asked, list(programs.values()), before.layouts, may_scan=may_scan)
    for name, layout in layouts.items():
        # A Celery worker that consumes no queue has already stalled, so keep its predecessor's layout.
        if layout.queues or layout.library != "celery":
            workers[name] = replace(workers[name], layout=layout, silent_looks=0)
    return replace(before, workers=workers)


def is_question_due(silent_looks: int) -> bool:
    """Back off exponentially, because a Celery worker that rejects JSON logs a critical error for each request."""
    return silent_looks <= _UNWATCHED_LOOKS or silent_looks.bit_count() == 1


def _follow_process(before: WatchedWorker, program: WorkerProgram | None, now_s: float) -> WatchedWorker:
    """Raise `silent_looks`, so that the layout is read again.  Only a Celery worker that has answered is exempt."""
    process = program.identity if program else ""
    silent_looks = before.silent_looks + 1 if process == before.process else 1
    layout = before.layout and replace(before.layout, rq_states=())
    if program is None:
        is_forgotten = now_s - before.ran_s >= _ABSENT_S
        return replace(before, process=process, layout=None if is_forgotten else layout, silent_looks=silent_looks)
    has_answered = program.library == "celery" and process == before.process and not before.silent_looks
    return replace(
        before,
        process=process,
        loss_counter=read_loss_counter(program.pid),
        ran_s=now_s,
        layout=layout if layout and layout.library == program.library else None,
        silent_looks=0 if has_answered else silent_looks,
    )


def update_queues(
    connection: BlockingCacheConnection, before: QueueWatch, watch: QueueWatch, now_s: float, log: list[str]
) -> QueueWatch:
    """Look at each queue, move its killed tasks, and build the report.  Adds the moves and failures to `log`."""
    has_memory_run_out = before.memory_kills not in (None, watch.memory_kills)
    workers = dict(watch.workers)
    lists: dict[str, TaskLists] = {}
    events: dict[str, set[_Event | None]] = {}
    for name, layout in watch.layouts.items():
        event = _find_event(before.workers.get(name, WatchedWorker()), workers[name], has_memory_run_out)
        if event is _Event.CHILD_KILLED and layout.is_prefork:
            workers[name] = replace(workers[name], lost_child_s=now_s)
        for queue in layout.queues:
            # Several workers may serve one queue.
            address = f"{layout.database} {layout.list_keys(queue)[0]}"
            lists[address] = TaskLists(connection, layout, queue)
            events.setdefault(address, set()).add(event)
    queues = {}
    for address, task_lists in lists.items():
        queues[address] = before.queues.get(address, WatchedQueue(task_lists.queue))
        try:
            queues[address] = _update_queue(task_lists, queues[address], events[address], now_s, log)
        except OSError as failure:
            log.append(f"the queue {task_lists.queue!r} is not judged: {failure}")
    return replace(watch, workers=workers, queues=queues, report=_build_report(workers, queues.values(), now_s))


def _find_event(before: WatchedWorker, worker: WatchedWorker, has_memory_run_out: bool) -> _Event | None:
    if worker.process == before.process:
        return _Event.CHILD_KILLED if has_memory_run_out and worker.loss_counter != before.loss_counter else None
    if has_memory_run_out and before.process:
        return _Event.KILLED
    return _Event.STARTED if worker.process else None


def _update_queue(
    lists: TaskLists, before: WatchedQueue, events: set[_Event | None], now_s: float, log: list[str]
) -> WatchedQueue:
    is_hit = _Event.KILLED in events or _Event.CHILD_KILLED in events
    lists.connection.send_command("SELECT", str(lists.layout.database))
    watched, returned = _extend_backlogs(lists, before, now_s, is_hit=is_hit)
    if lists.layout.library == "rq":
        return _update_failed_jobs(lists, watched, now_s, is_hit=is_hit)
    if lists.layout.library != "celery":
        return watched
    if is_hit:
        returned += lists.list_retaken_tasks()
    elif _Event.STARTED in events:
        # The worker may have new code, or more memory.
        lists.forget_trials()
    kills = _move_tasks(lists, watched.kills, returned, now_s, log)
    aside = tuple(KilledTask(lists.queue, task.name, task.id, state.value) for task, state in lists.list_aside())
    return replace(watched, kills=kills, aside=aside)


def _extend_backlogs(
    lists: TaskLists, watched: WatchedQueue, now_s: float, *, is_hit: bool
) -> tuple[WatchedQueue, list[ReturnedTask]]:
    backlogs = {}
    returned = []
    for key in lists.layout.list_keys(lists.queue):
        before = watched.backlogs.get(key)
        look, redelivered = lists.read_list(key, before.newest if before else "", is_hit=is_hit)
        returned += redelivered
        if look is not None:
            backlogs[key] = extend_backlog(before, look, now_s)
    return replace(watched, backlogs=backlogs), returned


def _move_tasks(
    lists: TaskLists, before: KillHistory, returned: Sequence[ReturnedTask], now_s: float, log: list[str]
) -> KillHistory:
    history, moves = decide_moves(before, returned, lists.list_aside(), now_s)
    try:
        for task in moves.set_aside:
            if lists.set_aside(task, is_alone=moves.is_alone):
                log.append(f"set aside the task {task.name!r} ({task.id!r}): it is killed when memory runs out")
        if moves.put_back and lists.put_back(moves.put_back):
            log.append(f"put back the task {moves.put_back.name!r} ({moves.put_back.id!r}), to try it again")
    except OSError as failure:
        log.append(f"a task of the queue {lists.queue!r} could not be moved: {failure}")
        return before
    return history


def _update_failed_jobs(lists: TaskLists, watched: WatchedQueue, now_s: float, *, is_hit: bool) -> WatchedQueue:
    """RQ itself sets a killed job aside, among its failed jobs."""
    first_looks_s = dict.fromkeys(lists.list_killed_jobs() if is_hit else (), now_s)
    first_looks_s |= {job: at_s for at_s, job in watched.failed_jobs}
    recent = ((at_s, job) for job, at_s in first_looks_s.items() if now_s - at_s < _FAILED_JOB_S)
    jobs = [(at_s, job) for at_s, job in recent if lists.is_job_failed(job.id)]
    return replace(watched, failed_jobs=tuple(jobs[: QueuesReport.MOST_ITEMS]))


def _build_report(workers: Mapping[str, WatchedWorker], queues: Iterable[WatchedQueue], now_s: float) -> QueuesReport:
    late = []
    killed: list[KilledTask] = []
    for queue in queues:
        killed += (*queue.aside, *(job for _, job in queue.failed_jobs))
        if ages_s := [backlog.age_s for backlog in queue.backlogs.values() if backlog.is_behind]:
            length = sum(backlog.paces[-1].length for backlog in queue.backlogs.values())
            late.append(LateQueue(queue.name, max(ages_s), length))
    losses_s = {name: worker.lost_child_s for name, worker in workers.items() if worker.lost_child_s is not None}
    return QueuesReport(
        late=tuple(late),
        killed=tuple(killed),
        unwatched=tuple(sorted(name for name, worker in workers.items() if worker.silent_looks >= _UNWATCHED_LOOKS)),
        short_of_memory=tuple(sorted(name for name, at_s in losses_s.items() if now_s - at_s < KILLED_S)),
    ).shorten()
