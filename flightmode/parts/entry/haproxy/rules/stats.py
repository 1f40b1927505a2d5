"""Reads an entry's state from the statistics of its HAProxy, and finds the switches to set."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from flightmode.model.traffic.traffic_totals import TrafficTotals
from flightmode.model.web.entry import AppState, EntryRequests
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import HaproxyStatsRow, HaproxyWorker, HaproxyWorkers
from flightmode.parts.entry.haproxy.rules.config import (
    APPS,
    CUSTOMERS,
    DIRECT_CUSTOMERS,
    LAST_RESORT,
    LOCAL,
    MAINTENANCE,
    MAINTENANCE_SWITCH,
    SCHEDULER_SERVERS,
    WRITING_CUSTOMERS,
    server_name,
    server_weights,
)
from flightmode.parts.entry.haproxy.rules.nginx_routes import BODIES, LARGE_BODIES
from flightmode.parts.entry.haproxy.rules.staging import STAGING_BACKEND, STAGING_HERE

WINDOW_S: Final = 60.0
SPARE_BYTES: Final = 10**9
"""What uploads leave free, because PostgreSQL may use the same disk."""
CUSTOMER_BACKENDS: Final = (CUSTOMERS, DIRECT_CUSTOMERS, WRITING_CUSTOMERS, BODIES)
"""Each request of a customer for the application passes exactly one of these."""
_LARGE_BODIES: Final = f"{WRITING_CUSTOMERS}/{LARGE_BODIES}"
_COLLECTORS: Final = (f"{BODIES}/nginx", _LARGE_BODIES, f"{STAGING_BACKEND}/{BODIES}", f"{STAGING_HERE}/{BODIES}")
"""The servers whose uploads nginx collects."""
_UNCHECKED: Final = "INI"
NOT_CHECKED_YET: Final = "it is not checked yet"
_EVIDENCE: Final = {
    _UNCHECKED: NOT_CHECKED_YET,
    "L4CON": "the connection is refused",
    "L4TOUT": "the machine does not answer",
    "L6TOUT": "the TLS handshake gets no answer",
    "L6RSP": "the TLS handshake fails",
    "L7TOUT": "the health check gets no answer",
    "L7RSP": "the answer to the health check is not HTTP",
    "L7OK": "it has just come back",
    "HANA": "a request could not connect",
}


def is_in_maintenance(worker: HaproxyWorker) -> bool:
    """Whether the worker shows the maintenance page."""
    return not worker.rows.get(MAINTENANCE_SWITCH, HaproxyStatsRow("MAINT")).status.startswith("MAINT")


def plan_runtime_commands(settings: EntrySettings, requests: EntryRequests, worker: HaproxyWorker) -> list[str]:
    """Return the commands that make the worker follow the wishes.  Empty if it does.

    Servers come back before others leave, so that no request finds none.
    """
    wanted = sorted(server_weights(settings, requests).items(), key=lambda server_weight: -server_weight[1])
    commands = [
        f"set weight {server} {weight}"
        for server, weight in wanted
        if server in worker.rows and worker.rows[server].weight != weight
    ]
    is_on = requests.maintenance is not None
    if is_in_maintenance(worker) == is_on:
        return commands
    switch = f"set server {MAINTENANCE_SWITCH} state {'ready' if is_on else 'maint'}"
    return [switch, *commands] if is_on else [*commands, switch]


def choose_upload_stops(workers: HaproxyWorkers, free_bytes: int) -> list[tuple[int, str]]:
    """Return the commands that end the uploads which would fill the disk, each with its pid."""
    return [
        (worker.pid, f"shutdown sessions server {server}")
        for worker in (workers.current, *workers.old)
        for server in _COLLECTORS
        if free_bytes < SPARE_BYTES and worker.rows.get(server, HaproxyStatsRow()).under_way
    ]


def choose_large_body_switches(workers: HaproxyWorkers, free_bytes: int) -> list[tuple[int, str]]:
    """Return the commands that lead large bodies past nginx while the disk is nearly full, each with its pid."""
    is_full = free_bytes < SPARE_BYTES
    return [
        (worker.pid, f"set server {_LARGE_BODIES} state {'maint' if is_full else 'ready'}")
        for worker in (workers.current, *workers.old)
        if _LARGE_BODIES in worker.rows and worker.rows[_LARGE_BODIES].status.startswith("MAINT") != is_full
    ]


def count_active_requests(workers: HaproxyWorkers, *names: str) -> int:
    """Count the requests at these servers or backends.  A silent worker counts as one."""
    everyone = (workers.current, *workers.old)
    counts = (worker.rows[name].under_way for worker in everyone for name in names if name in worker.rows)
    return sum(counts) + workers.silent


def read_app_states(
    settings: EntrySettings, workers: HaproxyWorkers, before: tuple[AppState, ...]
) -> tuple[AppState, ...]:
    """Describe each application.  Until a new worker has checked one, its state `before` holds."""
    known = {app.machine: app for app in before}
    apps = []
    for machine in (listed.name for listed in settings.site.machines):
        row = workers.current.rows.get(server_name(machine))
        if row is None:
            continue
        evidence = _describe_down_reason(row)
        if row.check == _UNCHECKED and machine in known:
            evidence = known[machine].evidence
        others = (LAST_RESORT, LOCAL, *SCHEDULER_SERVERS) if machine == settings.machine else ()
        count = count_active_requests(workers, server_name(machine), *others)
        # The other entries' requests depend on a second check, which has its own rhythm.
        checked: tuple[HaproxyStatsRow, ...] = (
            (row, workers.current.rows.get(LOCAL, row)) if machine == settings.machine else (row,)
        )
        is_unsettled = not evidence and any(map(_has_recent_failure, checked))
        apps.append(AppState(machine, not evidence, row.weight == 0, count, evidence, is_unsettled))
    return tuple(apps)


def _has_recent_failure(row: HaproxyStatsRow) -> bool:
    """Whether the server is down, or on its way there, as in "UP 1/2"."""
    return row.status not in ("UP", "DRAIN") and row.check != _UNCHECKED


def _describe_down_reason(row: HaproxyStatsRow) -> str:
    """Return why the server is not up, or "" if it is."""
    if row.status == "MAINT (resolution)":
        return "its host name was not found when HAProxy started"
    if row.status.startswith("MAINT"):
        return f"it is disabled in HAProxy: {row.status}"
    if row.status.startswith(("UP", "DRAIN")) and row.check != _UNCHECKED:
        return ""
    if row.check == "L7STS":
        return f"HTTP {row.check_status}"
    return _EVIDENCE.get(row.check, f"the health check fails ({row.check})")


@dataclass(frozen=True, slots=True)
class RequestInterval:
    """The customers' requests that ended between two samples, without those that a scheduler has refused."""

    began_s: float
    requests: int
    failed: int


@dataclass(frozen=True, slots=True)
class WorkerTotals:
    """The customers' requests since a worker's start.  The first two counts include the refused ones."""

    requests: int = 0
    failed: int = 0
    refused: int = 0


@dataclass(frozen=True, slots=True)
class RequestCounts:
    """The customers' requests of the last minute."""

    looked_s: float | None = None
    totals: Mapping[int, WorkerTotals] = field(default_factory=dict)
    """Each worker's totals at the last sample, by pid."""
    intervals: tuple[RequestInterval, ...] = ()
    failing_since_s: float | None = None
    failed_s: float = 0.0
    """When a sample last showed a new failure."""
    ever: RequestInterval = RequestInterval(0.0, 0, 0)
    """All requests since the first sample."""

    def lifetime_totals(self, process: str) -> TrafficTotals:
        """Return `ever` for the nodes' records."""
        ever = self.ever
        running_s = round((self.looked_s or 0.0) - self.ever.began_s, 3)
        return TrafficTotals(process, running_s, max(ever.requests - ever.failed, 0), ever.failed)

    @property
    def window_s(self) -> float:
        """The time that the intervals cover."""
        if self.looked_s is None or not self.intervals:
            return 0.0
        return self.looked_s - self.intervals[0].began_s

    @property
    def failing_s(self) -> float:
        """For how long each interval with requests has had a failure.

        It ends with the last failure, because a quiet night must not stretch one burst.
        """
        return 0.0 if self.failing_since_s is None else self.failed_s - self.failing_since_s


def update_request_counts(before: RequestCounts, workers: HaproxyWorkers, now_s: float) -> RequestCounts:
    """Add one sample.  Each worker counts from zero, and the first sample is only the baseline."""
    totals = {worker.pid: _worker_request_totals(worker) for worker in (workers.current, *workers.old)}
    if before.looked_s is None:
        return RequestCounts(now_s, totals, ever=RequestInterval(now_s, 0, 0))
    interval = _subtract_totals(totals, before.totals, before.looked_s)
    requests = interval.requests
    failed = interval.failed
    intervals = (*before.intervals, interval)
    intervals = tuple(kept for kept in intervals if now_s - kept.began_s <= WINDOW_S)
    since_s = before.failing_since_s
    if failed and since_s is None:
        since_s = before.looked_s
    if (requests and not failed) or not any(kept.failed for kept in intervals):
        since_s = None
    # A silent worker may answer again, and must not count twice then.
    totals = {**before.totals, **totals} if workers.silent else totals
    ever = RequestInterval(before.ever.began_s, before.ever.requests + requests, before.ever.failed + failed)
    return RequestCounts(now_s, totals, intervals, since_s, now_s if failed else before.failed_s, ever)


def _subtract_totals(
    totals: Mapping[int, WorkerTotals], before: Mapping[int, WorkerTotals], began_s: float
) -> RequestInterval:
    """Sum up all workers first, because after a reload one worker refuses the requests of another."""
    requests = 0
    failed = 0
    refused = 0
    for pid, latest in totals.items():
        earlier = before.get(pid, WorkerTotals())
        if latest.requests < earlier.requests:
            # A new worker has got the pid of an earlier one.
            earlier = WorkerTotals()
        requests += latest.requests - earlier.requests
        failed += max(latest.failed - earlier.failed, 0)
        refused += max(latest.refused - earlier.refused, 0)
    refused = min(refused, failed)
    return RequestInterval(began_s, requests - refused, failed - refused)


def _worker_request_totals(worker: HaproxyWorker) -> WorkerTotals:
    rows = [worker.rows.get(name, HaproxyStatsRow()) for name in CUSTOMER_BACKENDS]
    answered = sum(row.answered for row in (*rows, worker.rows.get(MAINTENANCE, HaproxyStatsRow())))
    refused = sum(worker.rows.get(name, HaproxyStatsRow()).denied for name in (APPS, DIRECT_CUSTOMERS))
    return WorkerTotals(answered, sum(row.failed for row in rows), refused)
