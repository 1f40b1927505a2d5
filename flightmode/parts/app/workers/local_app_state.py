"""Builds the proxy's report on this machine's application: its release, its workers, and the files in its home.

This needs no privileges and no D-Bus: processes come from /proc, and each worker records its own exits.  The
application can write most of the files that are read here, so none of them is trusted.
"""

import json
import math
import os
import re
import stat
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from flightmode.model.app import app_paths, app_report, task_counts
from flightmode.model.app.app_report import (
    AppReport,
    LayersReport,
    LocalFiles,
    QueuesReport,
    StallState,
    WorkerReport,
    WorkerState,
)
from flightmode.parts.app.workers.rules.crashes import WorkerFacts, assess_worker, parse_exits
from flightmode.parts.app.workers.rules.hung_web_server import RESTART_REPORTED_S
from flightmode.parts.app.workers.rules.layers import UNTRUSTED_JSON_FAULTS, parse_layer_scan, parse_local_files
from flightmode.parts.app.workers.rules.task_results import parse_task_result
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import write_public
from flightmode.store import codec

_UNIT: Final = re.compile(r"/flightmode-(?:app|worker-([a-z0-9_-]+))\.service(?:/|$)", re.M)
_WEB: Final = ""
"""Stands for the web server among the workers' names."""
_SUSPENDED: Final = b"T"
_MOST_BYTES: Final = 65536
_SCAN_MAX_AGE_S: Final = 3600.0
_STALLS_MAX_AGE_S: Final = 300.0


class AppWatcher:
    """Reads the application's state.  Between reports, it remembers only when it last saw each worker's process."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._seen_s: dict[str, float] = {}
        self.web_process: int | None = None
        """The web server's oldest process at the last report."""

    def read_report(self) -> AppReport | None:
        """Return the current state, or None on a machine without an application."""
        try:
            return self._build_report() if path_exists(self._resolve_path(app_paths.DIRECTORY)) else None
        except OSError as failure:
            return AppReport(problem=str(failure)[:200])

    def read_uptime_s(self) -> float:
        """Return the time since the boot, as the workers' units read it."""
        return float(self._resolve_path("/proc/uptime").read_text().split()[0])

    def request_web_restart(self) -> None:
        """Ask for a restart of the web server.  Raises OSError."""
        write_public(self._resolve_path(app_report.RESTART_ASKED), str(self.read_uptime_s()))

    def read_web_restart_s(self) -> float | None:
        """Return the uptime at the last restart of a hung web server, if there was one since the boot."""
        text = _read_untrusted(self._resolve_path(app_report.RESTART_BEGUN))
        return float(text) if text else None

    def _resolve_path(self, path: str) -> Path:
        return self._root / path.removeprefix("/")

    def _build_report(self) -> AppReport:
        current = self._resolve_path(app_paths.CURRENT)
        release = current.readlink().name if current.is_symlink() else ""
        if not release:
            self._seen_s.clear()
        oldest = self._find_oldest_processes()
        now_s = self.read_uptime_s()
        running = {name for name, (_, state) in oldest.items() if state != _SUSPENDED}
        self.web_process = oldest[_WEB][0] if _WEB in oldest else None
        is_held = path_exists(self._resolve_path(app_paths.BOOT_HOLD))
        guard_report = self._read_guard_report(now_s)
        stalls = _parse_stalls(guard_report)
        queues = _parse_queues(guard_report)
        workers = []
        for unit in sorted(self._resolve_path("/etc/systemd/system").glob(app_paths.worker_unit("*"))):
            name = unit.stem.removeprefix("flightmode-worker-")
            if name in running or name not in self._seen_s:
                self._seen_s[name] = now_s
            runtime_dir = self._resolve_path(f"/run/{app_report.RUNTIME}/{unit.stem}")
            is_singleton = f"\nExecStart={app_report.SCRIPT} once " in unit.read_text(errors="replace")
            facts = WorkerFacts(
                name,
                has_process=name in running,
                seen_s=self._seen_s[name],
                exits=parse_exits(_read_untrusted(runtime_dir / app_report.EXITS)),
                is_singleton=is_singleton,
                has_begun=not is_held and (not is_singleton or os.path.lexists(runtime_dir / app_report.RUNNING)),
                is_paused=os.path.lexists(f"{runtime_dir}{app_report.PAUSED}"),
            )
            stall, queue = stalls.get(name, ("", ""))
            worker = replace(assess_worker(facts, now_s), stall=stall, stalled_queue=queue)
            workers.append(_add_queue_facts(worker, queues))
        restarted_s = self.read_web_restart_s()
        was_web_restarted = restarted_s is not None and now_s - restarted_s < RESTART_REPORTED_S
        return AppReport(
            release,
            tuple(workers),
            self._read_file_scan(now_s),
            was_web_restarted=was_web_restarted,
            is_held=is_held,
            layers=self._read_layer_scan(now_s),
            tasks=self._read_task_counts(release, now_s),
            late_queues=queues.late,
            killed_tasks=queues.killed,
        )

    def _find_oldest_processes(self) -> dict[str, tuple[int, bytes]]:
        """Return the pid and the state of the oldest process of each worker, and of the web server."""
        proc = self._resolve_path("/proc")
        # This raises if /proc is mounted with hidepid, where every worker would seem to be stopped.
        (proc / "1/cgroup").read_bytes()
        by_unit: dict[str, list[tuple[int, int, bytes]]] = {}
        for directory in proc.glob("[0-9]*"):
            with suppress(FileNotFoundError, ProcessLookupError):
                if unit := _UNIT.search((directory / "cgroup").read_text(errors="replace")):
                    fields = (directory / "stat").read_bytes().rpartition(b")")[2].split()
                    state = fields[0]
                    start_ticks = int(fields[19])
                    by_unit.setdefault(unit[1] or _WEB, []).append((start_ticks, int(directory.name), state))
        return {name: min(processes)[1:] for name, processes in by_unit.items()}

    def _read_guard_report(self, now_s: float) -> dict[str, Any]:
        """Return the stall guard's last result, or nothing if it is old or unreadable."""
        try:
            text = _read_untrusted(self._resolve_path(f"/run/{app_report.STALL_RUNTIME}/{app_report.STALLS}"))
            report = json.loads(text)
            return report if now_s - report["at_s"] < _STALLS_MAX_AGE_S else {}
        except (OSError, *UNTRUSTED_JSON_FAULTS):
            return {}

    def _read_task_counts(self, release: str, now_s: float) -> task_counts.TaskReport | None:
        current = self._resolve_path(app_paths.CURRENT)
        try:
            text = _read_untrusted(self._resolve_path(task_counts.RESULT))
            report = parse_task_result(text, current.lstat().st_mtime, now_s)
            # A switch since the start of this report must not give one release the counts of another.
            return report if current.readlink().name == release else None
        except OSError:
            return None

    def _read_file_scan(self, now_s: float) -> LocalFiles | None:
        try:
            text = _read_untrusted(self._resolve_path(f"/run/{app_report.SCAN_RUNTIME}/{app_report.SCAN}"))
            scan = json.loads(text)
            return parse_local_files(scan) if now_s - scan["at_s"] < _SCAN_MAX_AGE_S else None
        except (OSError, *UNTRUSTED_JSON_FAULTS):
            return None

    def _read_layer_scan(self, now_s: float) -> LayersReport | None:
        try:
            text = _read_untrusted(self._resolve_path(app_report.LAYERS_RESULT))
            return parse_layer_scan(text, now_s, lambda pid: path_exists(self._resolve_path(f"/proc/{pid}")))
        except OSError:
            return None


def _parse_stalls(guard_report: dict[str, Any]) -> dict[str, tuple[str, str]]:
    """Return the `StallState` and the queue of each worker that has left tasks waiting."""
    try:
        return {
            name: (StallState(state).value, str(queue).encode(errors="replace").decode()[:100])
            for name, (state, queue) in guard_report["workers"].items()
        }
    except (AttributeError, *UNTRUSTED_JSON_FAULTS):
        return {}


def _parse_queues(guard_report: dict[str, Any]) -> QueuesReport:
    try:
        queues = codec.load_if_readable(QueuesReport, json.dumps(guard_report["queues"])) or QueuesReport()
        is_sound = all(math.isfinite(late.age_s) and 0 <= late.length < 2**32 for late in queues.late)
        return queues.shorten() if is_sound else QueuesReport()
    except UNTRUSTED_JSON_FAULTS:
        return QueuesReport()


def _add_queue_facts(worker: WorkerReport, queues: QueuesReport) -> WorkerReport:
    if worker.state != WorkerState.RUNNING:
        return worker
    why = "lost a process when memory ran out" if worker.name in queues.short_of_memory else ""
    return replace(worker, why=worker.why or why, is_unwatched=worker.name in queues.unwatched)


def _read_untrusted(path: Path) -> str:
    """Read a file that the application can replace.  Follows no link, and waits for no pipe."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return ""
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError(f"{path} is not a regular file")
        return os.read(descriptor, _MOST_BYTES).decode(errors="replace")
    finally:
        os.close(descriptor)
