"""Asks the cache which tasks wait for each of this machine's workers, and judges whether each worker is idle.

RQ stores its workers' states.  Celery counts as idle if all its prefork processes wait for a task, the user's code has
no pipe open in them (`worker_processes.py`), and no rate limit delays its tasks.  Dramatiq and Celery's other pools are
never known to be idle, so they are reported but not restarted.

The survey only reads.  The keys are those of kombu's Redis transport, of RQ, and of Dramatiq's Redis broker.
"""

import hashlib
import re
import shlex
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from flightmode.model.app import cache
from flightmode.parts.app.workers.rules.queues import list_heard_queues
from flightmode.parts.app.workers.rules.stalls import Activity, WorkerLook
from flightmode.parts.app.workers.worker_processes import WorkerProgram
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

_DATABASES: Final = (cache.QUEUE_DATABASE, 0)
_SEPARATOR: Final = "\x06\x16"
_PRIORITY_SUFFIXES: Final = ("", *(f"{_SEPARATOR}{step}" for step in (3, 6, 9)))
_OTHER_POOL: Final = re.compile(r"\s(?:-P ?|--pool[ =])(?!prefork|processes)\w")
_POLL_S: Final = 10
"""Celery sends BRPOP every second while it has room for a task."""
_MOST_SCANS: Final = 100
"""Limits the work in a large cache.  One scan covers 1,000 keys."""
_LIST_HELD_TASKS: Final = """
local queues = {}
for _, tag in ipairs(redis.call('ZREVRANGEBYSCORE', 'unacked_index', '+inf', ARGV[1], 'LIMIT', 0, 1000)) do
    local entry = redis.call('HGET', 'unacked', tag)
    if entry and not entry:find('"eta": ?"') then table.insert(queues, entry:match('"([^"]*)"%]$', -300) or '') end
end
return queues
"""
"""Lists the queue of each task that Celery has taken since a time, and not acknowledged.  Omits those with an ETA."""


@dataclass
class _Evidence:
    """What the cache's databases say about one worker."""

    heads: list[str] = field(default_factory=list)
    """As in `WorkerLook.heads`."""
    held_tasks: int = 0
    """How many tasks of its queues have been taken, and not yet acknowledged."""
    rq_states: dict[int, str] = field(default_factory=dict)
    """By pid."""


def survey_workers(connection: BlockingCacheConnection, programs: Sequence[WorkerProgram]) -> dict[str, WorkerLook]:
    """Return what is seen of each worker, or nothing if the cache is a replica or full.  Raises OSError."""
    info = dict(line.split(":", 1) for line in connection.send_command("INFO").splitlines() if ":" in line)
    used_bytes = int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])
    if info["role"] != "master" or 0 < cache.FULL_ABOVE * int(info["maxmemory"]) < used_bytes:
        return {}
    survey = _Survey(connection, programs)
    looks = {}
    for program in programs:
        evidence = survey.collect_evidence(program)
        activity = _judge_activity(program, evidence)
        if activity is Activity.IDLE and not program.is_alone:
            activity = Activity.UNKNOWN
        is_pool_idle = program.library == "celery" and program.idle_children == len(program.child_pids)
        looks[program.name] = WorkerLook(
            process=f"{program.pid} {program.start_ticks}",
            cache_server=info["run_id"],
            activity=activity,
            heads=tuple(evidence.heads),
            is_pool_idle=is_pool_idle and program.is_alone,
        )
    return looks


def _judge_activity(program: WorkerProgram, evidence: _Evidence) -> Activity:
    if program.library == "rq":
        if evidence.rq_states == {program.pid: "idle"}:
            return Activity.IDLE
        states = set(evidence.rq_states.values())
        return Activity.BUSY if states and states <= {"busy", "suspended"} else Activity.UNKNOWN
    if program.library == "dramatiq" or not program.child_pids or _OTHER_POOL.search(program.command):
        # Its tasks run in threads or greenlets, which /proc does not explain.
        return Activity.BUSY if evidence.held_tasks else Activity.UNKNOWN
    if _is_pool_full(program):
        return Activity.BUSY
    # A worker that holds a task for each idle process may be obeying a rate limit.
    is_idle = program.idle_children == len(program.child_pids) and evidence.held_tasks < program.idle_children
    return Activity.IDLE if is_idle else Activity.UNKNOWN


def _is_pool_full(program: WorkerProgram) -> bool:
    return 0 < program.busy_children == len(program.child_pids)


def _list_queues(program: WorkerProgram, defaults: Iterable[str] = ()) -> list[str]:
    """Return the queues that the command names, or else those of `defaults` that it does not exclude."""
    return list_heard_queues(program.library, program.command, sorted(defaults)) or []


class _Survey:
    def __init__(self, connection: BlockingCacheConnection, programs: Sequence[WorkerProgram]) -> None:
        self._send = connection.send_command
        self._celery_programs = [program for program in programs if program.library == "celery"]
        clients = self._list_local_clients()
        self._pollers = sum(client["cmd"] == "brpop" and int(client["idle"]) <= _POLL_S for client in clients)
        # What was taken on an older connection, before a failover, stays unacknowledged for an hour.
        self._connected_wall_s = time.time() - max(int(client["age"]) for client in clients) - 1

    def collect_evidence(self, program: WorkerProgram) -> _Evidence:
        evidence = _Evidence()
        ask = {"celery": self._ask_celery, "rq": self._ask_rq, "dramatiq": self._ask_dramatiq}[program.library]
        for database in _DATABASES:
            self._send("SELECT", str(database))
            ask(program, evidence)
        return evidence

    def _list_local_clients(self) -> list[dict[str, str]]:
        """Return the application's connections from this machine.  They all come from its HAProxy."""

        def parse_client(line: str) -> dict[str, str]:
            client = dict(pair.split("=", 1) for pair in line.split())
            return client | {"host": client["addr"].rpartition(":")[0]}

        host = parse_client(self._send("CLIENT", "INFO"))["host"]
        clients = map(parse_client, self._send("CLIENT", "LIST").splitlines())
        return [client for client in clients if client["host"] == host and client["user"] in (cache.APP, cache.QUEUE)]

    def _ask_celery(self, program: WorkerProgram, evidence: _Evidence) -> None:
        if self._pollers >= len(self._celery_programs):
            return  # Every worker asks for tasks, so whatever waits is in a queue that is not theirs.
        queues = _list_queues(program)
        if not queues:
            # Its settings choose the queues.  Suspect other names only if a worker with room does not ask.
            has_silent_worker = self._pollers < sum(not _is_pool_full(other) for other in self._celery_programs)
            queues = _list_queues(program, {"celery", *(self._list_unclaimed_queues() if has_silent_worker else ())})
        for queue in queues:
            for suffix in _PRIORITY_SUFFIXES:
                evidence.heads += self._read_head(queue, queue + suffix, index=-1)
        held = self._send("EVAL", _LIST_HELD_TASKS, "0", str(self._connected_wall_s))
        evidence.held_tasks += sum(queue in queues for queue in held)

    def _list_unclaimed_queues(self) -> set[str]:
        """Return Celery's task queues that no worker's command names."""
        keys = (key for key in self._scan("_kombu.binding.*", "set") if not key.endswith((".pidbox", ".celeryev")))
        queues = {binding.rpartition(_SEPARATOR)[2] for key in keys for binding in self._send("SMEMBERS", key)}
        return queues - {queue for program in self._celery_programs for queue in _list_queues(program)}

    def _ask_rq(self, program: WorkerProgram, evidence: _Evidence) -> None:
        queues: set[str] = set()
        for key in self._send("SMEMBERS", "rq:workers"):
            host, pid, names, state = self._send("HMGET", key, "hostname", "pid", "queues", "state")
            if host == socket.gethostname() and pid in map(str, (program.pid, *program.child_pids)):
                evidence.rq_states[int(pid)] = state
                queues.update((names or "").split(","))
        # The record of a worker that hangs expires after some minutes.
        for queue in sorted(queues) if evidence.rq_states else _list_queues(program, ["default"]):
            evidence.heads += self._read_head(queue, f"rq:queue:{queue}", index=0)

    def _ask_dramatiq(self, program: WorkerProgram, evidence: _Evidence) -> None:
        consumers = self._send("ZRANGE", "dramatiq:__heartbeats__", "-100", "-1")
        words = shlex.split(program.command)
        serves_all = not any(word.startswith(("-Q", "--queues")) for word in words)
        for key in self._scan("dramatiq:*", "list") if consumers else ():
            queue = key.removeprefix("dramatiq:")
            if not queue.endswith(".DQ") and (serves_all or queue in words):
                evidence.heads += self._read_head(queue, key, index=0)
                for consumer in consumers:
                    evidence.held_tasks += int(self._send("SCARD", f"dramatiq:__acks__.{consumer}.{queue}"))

    def _read_head(self, queue: str, key: str, index: int) -> list[str]:
        """Return the list's next task, if it has one."""
        task = self._send("LINDEX", key, str(index)) if self._send("TYPE", key) == "list" else None
        return [] if task is None else [f"{hashlib.sha256(task.encode()).hexdigest()[:16]} {queue}"]

    def _scan(self, pattern: str, kind: str) -> Iterator[str]:
        cursor = "0"
        for _ in range(_MOST_SCANS):
            cursor, keys = self._send("SCAN", cursor, "MATCH", pattern, "COUNT", "1000", "TYPE", kind)
            yield from keys
            if cursor == "0":
                return
