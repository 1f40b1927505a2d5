"""Restarts or pauses this machine's workers, and lets their running tasks finish.

`steps.py` sends this file to the machine, where the system's Python runs `main` as root.  So it imports only the
standard library.

A worker gets one SIGTERM, after which Celery and RQ take no new task.  Just before that, its processes move to a
scope (a systemd unit for processes that exist already), so that its own unit can start again while they finish.
Some workers finish *in place* instead, and systemd starts them again when they have exited:
  - a singleton, because only its unit stops it when its lease ends,
  - a worker that has `MOST_SCOPES` already,
  - a worker whose successor would not fit into the memory.
"""

import json
import math
import os
import re
import signal
import stat
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

MOST_SCOPES = 2
"""The limit for one worker.  Each scope needs as much memory as the worker."""
_EXIT_S = 5.0
"""An idle worker exits within this time, and so frees its ports for its successor."""
_TASKS_S = 30.0
"""How long an incompatible migration waits for running tasks."""
_POLL_S = 0.05
_MOVE_ATTEMPTS = 5
_INTENDED = "intended"
_EXITS = "exits"
_WORKER_PREFIX = "flightmode-worker-"
_OWN_UNIT = re.compile(r"/(flightmode-[^/\n]+\.(?:service|scope))(?:/|$)", re.MULTILINE)
_TAKES_TASKS = re.compile(
    r"(?:celery|taskiq).*\sworker(?!\S)|\brq(?:\.cli)?[ :]?worker"
    r"|\barq\s|dramatiq|huey|db_worker|procrastinate|qcluster"
)
_SHELL = re.compile(r"(?:\S*/)?(?:a|ba|da)?sh\s")
_RUN_IMAGE = re.compile(r"\S*python\S* -IS \S*/run-image ")
_HUEY = re.compile(r"\S*python\S*\s.*\b(?:huey_consumer|run_huey)\b")
_HUEY_FINISHES_ON_SIGTERM = re.compile(r"\s(?:-g ?|--graceful-signal[ =])TERM\b")
_LEAVE_PROCESSES = "[Service]\nRestart=no\nKillMode=none\nExecStop=\nExecStopPost=\n"
"""A drop-in with which a unit stops without its processes.  With an `ExecStopPost=`, systemd would wait for them."""
_MANAGER = ("org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager")


@dataclass(frozen=True)
class WorkerSettings:
    """The names and limits that `steps.py` fills in."""

    runtime_dir: str
    temporary_dir: str
    slice: str
    scope_prefix: str
    paused_suffix: str
    rebooting_suffix: str
    finish_s: int
    """How long a worker may take to finish its tasks, before it is killed."""
    stop_s: int
    """How long systemd waits for a scope's processes when it stops the scope, as in a shutdown."""
    needed_units: list[str]
    """The units that a shutdown stops only after the scopes."""


@dataclass(frozen=True)
class RunningWorker:
    """One start of a worker's unit."""

    unit: str
    pid: int
    scope: str
    """The name of its scope, if it gets one."""
    invocation: str
    """systemd's id of this start."""
    is_singleton: bool

    @property
    def timer(self) -> str:
        """The name of the timer that limits its time, if it finishes in place."""
        return f"{self.scope.removesuffix('.scope')}-limit"


def main() -> None:
    """The arguments are the `WorkerSettings` as JSON, the action, and the workers' units."""
    settings, action, *units = sys.argv[1:]
    actions = {"restart": restart_workers, "pause": pause_workers, "stop": stop_tasks, "finish": finish_before_reboot}
    actions[action](WorkerSettings(**json.loads(settings)), units)


def restart_workers(settings: WorkerSettings, units: list[str]) -> list[RunningWorker]:
    """Start the units again, without waiting for their tasks.  Returns the workers that still finish in place."""
    workers = [worker for unit in units if (worker := _find_running_worker(settings, unit))]
    # A worker with a timer was signalled by an earlier call, and a second SIGTERM would make RQ kill its job.
    stopping = [worker for worker in workers if not _succeeds("systemctl", "is-active", f"{worker.timer}.timer")]
    movable = _choose_movable(stopping)
    moved = []
    for worker in stopping:
        _mark_exit_as_intended(settings, worker)
        if worker in movable and _move_to_scope(settings, worker):
            moved.append(worker)
        ask_to_finish(worker.pid)
    _wait_for_exits(stopping, moved)
    _stop_units_only(settings, [worker for worker in moved if _is_main_process(worker)])
    in_place = [worker for worker in workers if _is_main_process(worker)]
    for worker in in_place:
        if worker in stopping:
            _limit_time_in_place(settings, worker)
    if units:
        # A failure is ignored here, because the health check reports it with the unit's log.
        _succeeds("systemctl", "reset-failed", *units)
        if ended := [unit for unit in units if _awaits_restart(unit)]:
            # `start` would wait for `RestartSec=`.
            _succeeds("systemctl", "restart", "--no-block", *ended)
        _succeeds("systemctl", "start", *units)
    return in_place


def _awaits_restart(unit: str) -> bool:
    """Whether the worker has exited, and systemd has not begun to start its successor."""
    output = _run("systemctl", "show", "--property=MainPID,ActiveState,SubState", unit).split()
    return "MainPID=0" in output and ("ActiveState=deactivating" in output or "SubState=auto-restart" in output)


def pause_workers(settings: WorkerSettings, units: list[str]) -> list[RunningWorker]:
    """Keep the workers from taking tasks until their pause markers are removed (`RESUME_WORKERS` in `steps.py`).

    A singleton that takes no tasks, such as a scheduler, runs on.  Returns those that finish inside their unit.
    """
    paused = [unit for unit in units if not _is_singleton(unit) or _takes_tasks(unit)]
    for unit in paused:
        _touch_marker(settings, unit, settings.paused_suffix)
    return _restart_into_wait(settings, paused)


def stop_tasks(settings: WorkerSettings, units: list[str]) -> None:
    """Pause the workers, and wait for their tasks, which may not fit the next schema."""
    deadline_s = time.monotonic() + _TASKS_S
    in_place = pause_workers(settings, units)
    while _has_scopes(settings) or any(map(_is_main_process, in_place)):
        if time.monotonic() >= deadline_s:
            print(f"it still runs after {_TASKS_S:g} s")
            return
        time.sleep(_POLL_S)


def finish_before_reboot(settings: WorkerSettings, units: list[str]) -> None:
    """Pause the workers, and wait at most `finish_s` for all their tasks.

    The singletons are paused last, because no other machine does their work meanwhile.  The reboot may never come, so
    its markers count for only five minutes after they were last touched.
    """
    deadline_s = time.monotonic() + settings.finish_s
    marked: list[str] = []

    def touch_markers() -> None:
        for unit in marked:
            _touch_marker(settings, unit, settings.rebooting_suffix)

    for is_singleton in (False, True):
        group = [unit for unit in units if _is_singleton(unit) == is_singleton]
        marked += group
        touch_markers()
        in_place = _restart_into_wait(settings, group)
        while _has_scopes(settings) or any(map(_is_main_process, in_place)):
            if time.monotonic() >= deadline_s:
                print(f"a task still runs after {settings.finish_s} s, and the reboot will end it")
                break
            time.sleep(1.0)
            touch_markers()


def _restart_into_wait(settings: WorkerSettings, marked_units: list[str]) -> list[RunningWorker]:
    """Make the units' markers take effect.  A stopped unit stays stopped.

    A running worker knows nothing of markers.  But its successor starts through `machines/provision/run_in_release.sh`,
    which waits before the worker's command for as long as a marker exists.
    """
    return restart_workers(settings, [unit for unit in marked_units if _find_running_worker(settings, unit)])


def ask_to_finish(pid: int) -> None:
    """Send the signal after which a worker finishes its tasks and exits.  By default, Huey drops them at SIGTERM."""
    pids = [pid]
    if _RUN_IMAGE.match(_read_command(pid)):
        # It passes the signal on, and its own arguments may name only a script.
        pids = next((list(unit) for unit in _list_processes().values() if pid in unit), pids)
    commands = map(_read_command, pids)
    needs_sigint = any(_HUEY.match(each) and not _HUEY_FINISHES_ON_SIGTERM.search(each) for each in commands)
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGINT if needs_sigint else signal.SIGTERM)
        os.kill(pid, signal.SIGCONT)


def _choose_movable(workers: list[RunningWorker]) -> list[RunningWorker]:
    """Return the workers whose successors may start beside them."""
    movable = []
    promised_bytes = 0
    for worker in workers:
        if worker.is_singleton or _count_scopes(worker) >= MOST_SCOPES:
            continue
        used_bytes, free_bytes = measure_memory(_read_property(worker.unit, "ControlGroup"))
        # A worker behind a shell can't finish in place: the shell exits at once, and systemd would stop what is left.
        if promised_bytes + used_bytes <= free_bytes or _SHELL.match(_read_command(worker.pid)):
            movable.append(worker)
            promised_bytes += used_bytes
    return movable


def measure_memory(cgroup: str, root: Path = Path("/")) -> tuple[int, float]:
    """Return the bytes that a unit uses, and those that its slice can still get.  The page cache counts as free.

    Source: the kernel's cgroup-v2.rst.
    """
    unit = root / "sys/fs/cgroup" / cgroup.removeprefix("/")
    try:
        used_bytes = _read_number(unit / "memory.stat", "anon")
        free_bytes = _read_number(root / "proc/meminfo", "MemAvailable:") * 1024
        limit = (unit.parent / "memory.max").read_text().strip()
        if limit != "max":
            free_bytes = min(free_bytes, int(limit) - _read_number(unit.parent / "memory.stat", "anon"))
    except OSError:
        # The unit has just stopped, or the kernel does not count its memory.
        return 0, math.inf
    return used_bytes, free_bytes


def _read_number(path: Path, name: str) -> int:
    words = path.read_text().split()
    return int(words[words.index(name) + 1])


def _find_running_worker(settings: WorkerSettings, unit: str) -> RunningWorker | None:
    output = _run("systemctl", "show", "--property=MainPID,InvocationID", unit)
    state = dict(line.split("=", 1) for line in output.splitlines())
    if state["MainPID"] == "0":
        return None
    name = unit.removeprefix(_WORKER_PREFIX).removesuffix(".service")
    scope = f"{settings.scope_prefix}{name}.{state['InvocationID'][:12]}.scope"
    return RunningWorker(unit, int(state["MainPID"]), scope, state["InvocationID"], _is_singleton(unit))


def _is_singleton(unit: str) -> bool:
    """Only a singleton's unit has this setting, for the guard of its lease (`machines/provision/units.py`)."""
    return _read_property(unit, "NotifyAccess") == "all"


def _is_main_process(worker: RunningWorker) -> bool:
    """Whether systemd still counts this process as its unit's, so that no successor can start."""
    return _read_property(worker.unit, "MainPID") == str(worker.pid)


def _takes_tasks(unit: str) -> bool:
    return any(_TAKES_TASKS.search(_read_command(pid)) for pid in _list_processes().get(unit, ()))


def _read_command(pid: int) -> str:
    """Return a process's command line.  It is empty if the process has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_text(errors="replace").replace("\0", " ")
    except OSError:
        return ""


def _list_processes() -> dict[str, dict[int, int]]:
    """Return the living processes of each of Flightmode's units, each with its parent."""
    units: dict[str, dict[int, int]] = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if unit := _OWN_UNIT.search((directory / "cgroup").read_text(errors="replace")):
                state, parent = (directory / "stat").read_bytes().rpartition(b")")[2].split()[:2]
                if state != b"Z":
                    units.setdefault(unit[1], {})[int(directory.name)] = int(parent)
    return units


def _count_scopes(worker: RunningWorker) -> int:
    name = worker.scope.partition(".")[0]
    return sum(unit.startswith(f"{name}.") and unit.endswith(".scope") for unit in _list_processes())


def _has_scopes(settings: WorkerSettings) -> bool:
    return any(unit.startswith(settings.scope_prefix) for unit in _list_processes())


def _touch_marker(settings: WorkerSettings, unit: str, suffix: str) -> None:
    marker = Path(settings.runtime_dir, unit.removesuffix(".service") + suffix)
    marker.parent.mkdir(mode=0o755, exist_ok=True)
    marker.touch()


def _find_exit_file(settings: WorkerSettings, worker: RunningWorker, name: str) -> Path:
    """Return the path of one of the files with which `provision/worker_exit_lease.sh` records exits."""
    return Path(settings.runtime_dir, worker.unit.removesuffix(".service"), name)


def _mark_exit_as_intended(settings: WorkerSettings, worker: RunningWorker) -> None:
    """Keep the next exit from counting as a crash.  The application owns the directory, so no link is followed."""
    path = _find_exit_file(settings, worker, _INTENDED)
    with suppress(FileExistsError, FileNotFoundError):
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644))


def _move_to_scope(settings: WorkerSettings, worker: RunningWorker) -> bool:
    """Move the worker's processes out of its unit, and return whether that worked.

    systemd refuses the list if one of them has just exited, so this retries.
    Source: org.freedesktop.systemd1(5), StartTransientUnit.
    """
    for _ in range(_MOVE_ATTEMPTS):
        pids = [str(pid) for pid in _list_processes().get(worker.unit, ())]
        properties = (
            ("PIDs", "au", str(len(pids)), *pids),
            ("Description", "s", "Flightmode: a replaced worker, which finishes its tasks"),
            ("Slice", "s", settings.slice),
            ("After", "as", str(len(settings.needed_units)), *settings.needed_units),
            # Together, these two limits are `finish_s`.
            ("RuntimeMaxUSec", "t", str((settings.finish_s - settings.stop_s) * 10**6)),
            ("TimeoutStopUSec", "t", str(settings.stop_s * 10**6)),
            # When systemd stops a scope, it sends this signal to all its processes, and SIGKILL after the timeout.
            # SIGTERM would end the tasks at once.  SIGCONT does nothing, so the stop only waits for them.
            ("KillSignal", "i", str(signal.SIGCONT.value)),
            ("CollectMode", "s", "inactive-or-failed"),
        )
        call = ("StartTransientUnit", "ssa(sv)a(sa(sv))", worker.scope, "fail", str(len(properties)))
        words = [word for setting in properties for word in setting]
        # The second command waits for the job that the first has queued.
        if _succeeds("busctl", "call", *_MANAGER, *call, *words, "0") and _succeeds("systemctl", "start", worker.scope):
            _keep_temporary_files(settings, worker)
            return True
    return False


def _keep_temporary_files(settings: WorkerSettings, worker: RunningWorker) -> None:
    """Rename the directories behind the worker's /tmp and /var/tmp, which its unit would delete when it stops."""
    kept = []
    on_disk = Path(settings.temporary_dir, worker.unit.removesuffix(".service"))
    if on_disk.is_dir():
        kept.append(on_disk.rename(on_disk.with_name(worker.scope)))
    for base in ("/tmp", "/var/tmp"):
        for private in Path(base).glob(f"systemd-private-*-{worker.unit}-*"):
            status = private.lstat()
            # Any user can create such a name, so check the owner.
            if stat.S_ISDIR(status.st_mode) and status.st_uid == 0 and (private / "tmp").is_dir():
                # systemd deletes a directory with this prefix at the next boot.
                holder = private.with_name(private.name.replace(worker.unit, worker.scope))
                holder.mkdir(mode=0o700)
                (private / "tmp").rename(holder / "tmp")
                (private / "tmp").mkdir()
                kept.append(holder)
    cleaner_properties = (
        f"BindsTo={worker.scope}",
        f"Before={worker.scope}",
        "RemainAfterExit=yes",
        f"ExecStop=/bin/rm -rf --one-file-system {' '.join(map(str, kept))}",
    )
    options = [f"--property={setting}" for setting in cleaner_properties]
    name = f"{worker.scope.removesuffix('.scope')}-files.service"
    if not _succeeds("systemd-run", "--collect", f"--unit={name}", *options, "/bin/true"):
        # The scope has ended already.
        _run("rm", "-rf", "--one-file-system", *map(str, kept))


def _wait_for_exits(workers: list[RunningWorker], moved: list[RunningWorker]) -> None:
    """Wait for idle workers to exit.  A shell exits without forwarding SIGTERM, so its orphans are signalled here."""
    signalled = {worker.pid for worker in workers}
    deadline_s = time.monotonic() + _EXIT_S
    while time.monotonic() < deadline_s:
        processes = _list_processes()
        for worker in moved:
            parents = processes.get(worker.scope, {})
            orphans = {pid for pid, parent in parents.items() if parent not in parents}
            if worker.pid not in parents:
                for pid in orphans - signalled:
                    ask_to_finish(pid)
                signalled |= orphans
        if not any(worker.scope in processes or _is_main_process(worker) for worker in workers):
            return
        time.sleep(_POLL_S)


def _stop_units_only(settings: WorkerSettings, workers: list[RunningWorker]) -> None:
    """Stop the units of moved workers, but not their main processes, which systemd would find in any cgroup."""
    if not workers:
        return
    drop_ins = [Path(f"/run/systemd/system/{worker.unit}.d/zz-leave-processes.conf") for worker in workers]
    try:
        for drop_in in drop_ins:
            drop_in.parent.mkdir(parents=True, exist_ok=True)
            drop_in.write_text(_LEAVE_PROCESSES)
        _run("systemctl", "daemon-reload")
        for worker in workers:
            # Otherwise it has exited meanwhile, and its successor runs.
            if _is_main_process(worker):
                _run("systemctl", "stop", worker.unit)
                for name in (_INTENDED, _EXITS):
                    _find_exit_file(settings, worker, name).unlink(missing_ok=True)
    finally:
        for drop_in in drop_ins:
            drop_in.unlink(missing_ok=True)
        _run("systemctl", "daemon-reload")


def _limit_time_in_place(settings: WorkerSettings, worker: RunningWorker) -> None:
    """Start a timer that kills the worker after `finish_s`, unless its unit has started again by then."""
    is_same_start = f"systemctl show --property=InvocationID {worker.unit} | grep -q {worker.invocation}"
    command = f"! {is_same_start} || systemctl kill --signal=KILL {worker.unit}"
    timer = (f"--unit={worker.timer}.service", f"--on-active={settings.finish_s}")
    _run("systemd-run", "--collect", *timer, "/bin/sh", "-c", command)


def _read_property(unit: str, name: str) -> str:
    return _run("systemctl", "show", "--value", f"--property={name}", unit).strip()


def _run(*command: str) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"{' '.join(command[:2])} has failed: {result.stderr.strip()}")
    return result.stdout


def _succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


if __name__ == "__main__":
    main()
