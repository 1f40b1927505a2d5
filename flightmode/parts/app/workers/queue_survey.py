"""Asks the cache which tasks wait for each of this machine's workers, and judges whether each worker is idle.

RQ stores its workers' states.  Celery counts as idle if all its prefork processes wait for a task, the user's code has
no pipe open in them (`worker_processes.py`), and no rate limit delays its tasks.  Dramatiq and Celery's other pools are
never known to be idle, so they are reported but not restarted.

The survey only reads.  `queue_layouts.py` says where the keys are.
"""

import hashlib
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from flightmode.model.app import cache
from flightmode.parts.app.workers.celery_bindings import resolve_route
from flightmode.parts.app.workers.queue_layouts import QueueLayout, guess_layout
from flightmode.parts.app.workers.rules.stalls import Activity, WorkerLook
from flightmode.parts.app.workers.worker_processes import WorkerProgram
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

_WITHHOLDS_ABOVE: Final = 0.98
"""From about this share of the memory limit on, the relay hands out no task (`rust/cache/src/memory.rs`)."""
_POLL_COMMANDS: Final = ("brpop", "blmove")
"""Celery's command, and the one that the cache's relay sends in its place."""
_POLL_S: Final = 10
"""Celery polls every second while it has room for a task."""
_LIST_HELD_TASKS: Final = """
local routes = {}
for _, tag in ipairs(redis.call('ZREVRANGEBYSCORE', KEYS[2], '+inf', ARGV[1], 'LIMIT', 0, 1000)) do
    local entry = redis.call('HGET', KEYS[1], tag)
    if entry and not entry:find('"eta": ?"') then
        table.insert(routes, entry:match(', ?([^,]*, ?"[^"]*")%]$', -600) or '')
    end
end
return routes
"""
"""Lists the route of each task that Celery has taken since a time, and not acknowledged.  Omits those with an ETA."""


def read_primary_info(connection: BlockingCacheConnection) -> dict[str, str]:
    """Return the fields of INFO.  Raises OSError, also if the server is a replica."""
    info = dict(line.split(":", 1) for line in connection.send_command("INFO").splitlines() if ":" in line)
    if info["role"] != "master":
        raise ConnectionError("its server is a replica")
    return info


def survey_workers(
    connection: BlockingCacheConnection, programs: Sequence[WorkerProgram], layouts: Mapping[str, QueueLayout]
) -> dict[str, WorkerLook]:
    """Return what is seen of each worker, or nothing if the cache is too full for any work.  Raises OSError."""
    info = read_primary_info(connection)
    used_bytes = int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])
    if 0 < _WITHHOLDS_ABOVE * int(info["maxmemory"]) < used_bytes:
        return {}
    clients = _list_local_clients(connection)
    pollers = sum(client["cmd"] in _POLL_COMMANDS and int(client["idle"]) <= _POLL_S for client in clients)
    # What was taken on an older connection, before a failover, stays unacknowledged for an hour.
    connected_wall_s = time.time() - max(int(client["age"]) for client in clients) - 1
    looks = {}
    for program in programs:
        layout = layouts.get(program.name) or guess_layout(connection, program, programs, pollers)
        connection.send_command("SELECT", str(layout.database))
        heads = tuple(_list_heads(connection, layout))
        activity = _judge_activity(program, layout, _count_held_tasks(connection, layout, connected_wall_s))
        if activity is Activity.IDLE and not program.is_alone:
            activity = Activity.UNKNOWN
        is_pool_idle = program.library == "celery" and program.idle_children == len(program.child_pids)
        looks[program.name] = WorkerLook(
            program.identity, info["run_id"], activity, heads, is_pool_idle and program.is_alone
        )
    return looks


def _judge_activity(program: WorkerProgram, layout: QueueLayout, held_tasks: int) -> Activity:
    if program.library == "rq":
        if layout.rq_states == ((program.pid, "idle"),):
            return Activity.IDLE
        states = {state for _, state in layout.rq_states}
        return Activity.BUSY if states and states <= {"busy", "suspended"} else Activity.UNKNOWN
    if not layout.is_prefork or not program.child_pids:
        # Its tasks run in threads or greenlets, which /proc does not explain.
        return Activity.BUSY if held_tasks else Activity.UNKNOWN
    if program.is_pool_full:
        return Activity.BUSY
    # A worker that holds a task for each idle process may be obeying a rate limit.
    is_idle = program.idle_children == len(program.child_pids) and held_tasks < program.idle_children
    return Activity.IDLE if is_idle else Activity.UNKNOWN


def _list_local_clients(connection: BlockingCacheConnection) -> list[dict[str, str]]:
    """Return the application's connections from this machine.  They all come from its relay."""

    def parse_client(line: str) -> dict[str, str]:
        client = dict(pair.split("=", 1) for pair in line.split())
        return client | {"host": client["addr"].rpartition(":")[0]}

    host = parse_client(connection.send_command("CLIENT", "INFO"))["host"]
    clients = map(parse_client, connection.send_command("CLIENT", "LIST").splitlines())
    return [client for client in clients if client["host"] == host and client["user"] in (cache.APP, cache.QUEUE)]


def _list_heads(connection: BlockingCacheConnection, layout: QueueLayout) -> Iterator[str]:
    """Yield the next task of each list that has one, as in `WorkerLook.heads`."""
    send = connection.send_command
    index = "-1" if layout.library == "celery" else "0"
    for queue in layout.queues:
        for key in layout.list_keys(queue):
            if send("TYPE", key) == "list" and (task := send("LINDEX", key, index)) is not None:
                yield f"{hashlib.sha256(task.encode()).hexdigest()[:16]} {queue}"


def _count_held_tasks(connection: BlockingCacheConnection, layout: QueueLayout, since_wall_s: float) -> int:
    """Count the tasks of its queues that have been taken, and not yet acknowledged."""
    send = connection.send_command
    if layout.library == "celery":
        held = send("EVAL", _LIST_HELD_TASKS, "2", layout.unacked_key, layout.unacked_index_key, str(since_wall_s))
        return sum(
            count
            for route, count in Counter(held).items()
            if resolve_route(connection, layout.prefix, layout.separator, route).intersection(layout.queues)
        )
    consumers = send("ZRANGE", f"{layout.prefix}__heartbeats__", "-100", "-1") if layout.library == "dramatiq" else ()
    keys = (f"{layout.prefix}__acks__.{consumer}.{queue}" for consumer in consumers for queue in layout.queues)
    return sum(int(send("SCARD", key)) for key in keys)
