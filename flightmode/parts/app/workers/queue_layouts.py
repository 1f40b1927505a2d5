"""Learns from each running worker where its queues are in the cache.

Celery is asked once in the life of its process (`celery_control.py`).  RQ keeps a record of each worker, and Dramatiq
a list of its consumers.  None of this loads the application or needs anything from a deploy, so it is the same for
every kind of release.  A worker that does not answer keeps the layout of its predecessor.  Without one, its layout is
guessed, which serves only to find a stall.
"""

import re
import shlex
import socket
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from flightmode.model.app import cache
from flightmode.parts.app.workers.celery_bindings import BINDINGS, USUAL_SEPARATOR, list_bindings
from flightmode.parts.app.workers.celery_control import ask_celery_workers
from flightmode.parts.app.workers.rules.layers import UNTRUSTED_JSON_FAULTS
from flightmode.parts.app.workers.rules.queues import list_heard_queues
from flightmode.parts.app.workers.worker_processes import WorkerProgram, count_page_faults, read_inner_pid
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

_SCAN_S: Final = 3.0
"""Limits the work in a large database."""
_MARKERS: Final = {
    "celery": ("", BINDINGS, "*", "set"),
    "rq": ("rq:", "workers", "", "set"),
    "dramatiq": ("dramatiq:", "__heartbeats__", "", "zset"),
}
"""Each library's usual prefix, and a key that every worker writes after its prefix: its name, wildcard and type."""
_CONTROL_EXCHANGE: Final = "celery.pidbox"
_OTHER_POOL: Final = re.compile(r"\s(?:-P ?|--pool[ =])(?!prefork|processes)\w")


@dataclass(frozen=True, slots=True)
class QueueLayout:
    """Where one worker's tasks are."""

    library: str
    database: int
    prefix: str
    queues: tuple[str, ...] = ()
    suffixes: tuple[str, ...] = ("",)
    """A Celery queue has a list for each priority step."""
    separator: str = USUAL_SEPARATOR
    unacked_key: str = ""
    """The hash of the tasks that Celery has taken, and not acknowledged."""
    unacked_index_key: str = ""
    is_prefork: bool = False
    rq_states: tuple[tuple[int, str], ...] = ()
    """The pid and the state in each of RQ's records, at this look."""

    def list_keys(self, queue: str) -> list[str]:
        """Return the keys of a queue's lists, with the highest priority first."""
        name = f"{self.prefix}queue:{queue}" if self.library == "rq" else self.prefix + queue
        return [name + suffix for suffix in self.suffixes]


@dataclass(frozen=True, slots=True)
class _Place:
    database: int
    prefix: str
    control_exchange: str = _CONTROL_EXCHANGE


def learn_layouts(
    connection: BlockingCacheConnection,
    programs: Sequence[WorkerProgram],
    siblings: Sequence[WorkerProgram],
    earlier: Mapping[str, QueueLayout],
    *,
    may_scan: bool,
) -> dict[str, QueueLayout]:
    """Return the layout of each of `programs` that tells it.  Raises OSError.

    `siblings` are all workers of the machine.  With `may_scan`, it searches the keys for unknown prefixes.
    """
    databases = [int(number) for number in re.findall(r"(?m)^db(\d+):", connection.send_command("INFO", "keyspace"))]
    layouts: dict[str, QueueLayout] = {}
    for library, ask in (("celery", _ask_celery), ("rq", _ask_rq), ("dramatiq", _ask_dramatiq)):
        own = [program for program in programs if program.library == library]
        if not own:
            continue
        places = {_Place(database, _MARKERS[library][0]) for database in databases}
        places |= {_Place(layout.database, layout.prefix) for layout in earlier.values() if layout.library == library}
        candidates = [pair for place in places for pair in ask(connection, place, own)]
        if may_scan and {program.name for program in own} - {name for name, _ in candidates}:
            more_places = {place for database in databases for place in _find_places(connection, database, library)}
            candidates += (pair for place in more_places - places for pair in ask(connection, place, own))
        for program in own:
            offered = [layout for name, layout in candidates if name == program.name]
            if layout := _choose_layout(program, offered, siblings):
                layouts[program.name] = layout
    return layouts


def guess_layout(
    connection: BlockingCacheConnection, program: WorkerProgram, siblings: Sequence[WorkerProgram], pollers: int
) -> QueueLayout:
    """Return the library's default layout, with the queues that the command names or that may be the worker's.

    `pollers` is how many of this machine's connections wait for a task.  Raises OSError.
    """
    celeries = [sibling for sibling in siblings if sibling.library == "celery"]
    # If each Celery with room asks for tasks, whatever waits is in a queue that is not theirs.
    has_silent_celery = pollers < sum(not celery.is_pool_full for celery in celeries)
    claimed = {queue for celery in celeries for queue in _list_named_queues(celery)}
    for database in (cache.QUEUE_DATABASE, cache.CACHE_DATABASE):
        connection.send_command("SELECT", str(database))
        if program.library == "celery":
            is_prefork = not _OTHER_POOL.search(program.command)
            layout = _build_celery_layout(_Place(database, ""), {}, is_prefork=is_prefork)
            defaults = sorted(_list_bound_queues(connection) - claimed) if has_silent_celery else []
        else:
            layout = QueueLayout(program.library, database, _MARKERS[program.library][0])
            defaults = ["default"]
        layout = replace(layout, queues=tuple(list_heard_queues(program.library, program.command, defaults) or ()))
        keys = [key for queue in layout.queues for key in layout.list_keys(queue)]
        if keys and int(connection.send_command("EXISTS", *keys)):
            break
    return layout


def _list_bound_queues(connection: BlockingCacheConnection) -> set[str]:
    """Return Celery's queues of tasks in the selected database."""
    keys = [key for key in _scan_keys(connection, f"{BINDINGS}*", "set") if not key.endswith((".pidbox", ".celeryev"))]
    return {queue for key in keys for _, _, queue in list_bindings(connection, key, USUAL_SEPARATOR)}


def _scan_keys(connection: BlockingCacheConnection, pattern: str, kind: str) -> Iterator[str]:
    """Yield the selected database's keys of one type."""
    cursor = "0"
    deadline_s = time.monotonic() + _SCAN_S
    while time.monotonic() < deadline_s:
        cursor, keys = connection.send_command("SCAN", cursor, "MATCH", pattern, "COUNT", "1000", "TYPE", kind)
        yield from keys
        if cursor == "0":
            return


def _find_places(connection: BlockingCacheConnection, database: int, library: str) -> Iterator[_Place]:
    _, marker, wildcard, kind = _MARKERS[library]
    connection.send_command("SELECT", str(database))
    for key in _scan_keys(connection, f"*{marker}{wildcard}", kind):
        prefix, _, exchange = key.rpartition(marker)
        is_control = exchange.endswith(".pidbox") and not exchange.startswith("reply.")
        yield _Place(database, prefix, exchange if is_control else _CONTROL_EXCHANGE)


def _list_named_queues(program: WorkerProgram) -> tuple[str, ...]:
    return tuple(sorted(set(list_heard_queues(program.library, program.command, ()) or ())))


def _choose_layout(
    program: WorkerProgram, offered: Sequence[QueueLayout], siblings: Sequence[WorkerProgram]
) -> QueueLayout | None:
    """Pick the answer that is this worker's, by the queues that its command and those of its siblings name.

    Several may fit, because Celery workers without `--hostname` share a name, and RQ workers in containers a pid.
    """
    by_queues: dict[tuple[str, ...], QueueLayout] = {}
    for layout in offered:
        twin_states = by_queues[layout.queues].rq_states if layout.queues in by_queues else ()
        by_queues[layout.queues] = replace(layout, rq_states=layout.rq_states + twin_states)
    named = _list_named_queues(program)
    if named and offered and program.library == "celery":
        # It may have lost one of these queues already, which is a stall.
        return by_queues.get(named) or replace(offered[0], queues=named)
    if named and named in by_queues:
        return by_queues[named]
    rivals = [sibling for sibling in siblings if sibling.library == program.library and len(by_queues) > 1]
    claimed = {_list_named_queues(rival) for rival in rivals}
    unclaimed = [layout for queues, layout in by_queues.items() if queues not in claimed]
    return unclaimed[0] if len(unclaimed) == 1 else None


def _ask_celery(
    connection: BlockingCacheConnection, place: _Place, programs: Sequence[WorkerProgram]
) -> list[tuple[str, QueueLayout]]:
    """All machines' workers reply.  A pid does not identify one in a container, but with its page faults it does."""
    faults_before = {program.name: count_page_faults(program.pid) for program in programs}
    methods = ("stats", "active_queues")
    replies = ask_celery_workers(connection, place.database, place.prefix, place.control_exchange, methods)
    candidates = []
    for program in programs:
        faults = range(faults_before[program.name], count_page_faults(program.pid) + 1)
        inner_pid = read_inner_pid(program.pid)
        for node, stats in ((node, value) for method, node, value in replies if method == "stats"):
            # A reply that Celery did not write in this form leaves the worker unwatched, which `status` shows.
            with suppress(AttributeError, *UNTRUSTED_JSON_FAULTS):
                if stats["pid"] == inner_pid and stats["rusage"]["minflt"] in faults:
                    layout = _parse_celery_stats(place, stats)
                    for queues in (value for method, name, value in replies if (method, name) == (methods[1], node)):
                        names = tuple(sorted({str(queue["name"]) for queue in queues}))
                        candidates.append((program.name, replace(layout, queues=names)))
    return candidates


def _parse_celery_stats(place: _Place, stats: Mapping[str, Any]) -> QueueLayout:
    # The solo pool has this key too, but its only process is the main one.
    is_prefork = "max-tasks-per-child" in stats["pool"] and stats["pid"] not in stats["pool"]["processes"]
    return _build_celery_layout(place, stats["broker"]["transport_options"], is_prefork=is_prefork)


def _build_celery_layout(place: _Place, options: Mapping[str, Any], *, is_prefork: bool) -> QueueLayout:
    """`options` are the `broker_transport_options`.  The defaults are those of kombu's Redis transport."""
    separator = options.get("sep", USUAL_SEPARATOR)
    steps = options.get("priority_steps", (0, 3, 6, 9))
    return QueueLayout(
        "celery",
        place.database,
        place.prefix,
        suffixes=tuple(f"{separator}{step}" if step else "" for step in steps) or ("",),
        separator=separator,
        unacked_key=place.prefix + options.get("unacked_key", "unacked"),
        unacked_index_key=place.prefix + options.get("unacked_index_key", "unacked_index"),
        is_prefork=is_prefork,
    )


def _ask_rq(
    connection: BlockingCacheConnection, place: _Place, programs: Sequence[WorkerProgram]
) -> list[tuple[str, QueueLayout]]:
    send = connection.send_command
    send("SELECT", str(place.database))
    candidates = []
    for key in send("SMEMBERS", f"{place.prefix}workers"):
        host, inner_pid, names, state = send("HMGET", key, "hostname", "pid", "queues", "state")
        if host != socket.gethostname() or not names:
            continue
        layout = QueueLayout("rq", place.database, place.prefix, tuple(sorted(set(names.split(",")))))
        for program in programs:
            pids = (pid for pid in (program.pid, *program.child_pids) if str(read_inner_pid(pid)) == inner_pid)
            candidates += [(program.name, replace(layout, rq_states=((pid, state or ""),))) for pid in pids]
    return candidates


def _ask_dramatiq(
    connection: BlockingCacheConnection, place: _Place, programs: Sequence[WorkerProgram]
) -> list[tuple[str, QueueLayout]]:
    """Dramatiq does not say who serves a queue, and only a queue with tasks has a key."""
    connection.send_command("SELECT", str(place.database))
    if connection.send_command("TYPE", f"{place.prefix}__heartbeats__") != "zset":
        return []
    keys = _scan_keys(connection, f"{place.prefix}*", "list")
    queues = sorted({key.removeprefix(place.prefix) for key in keys if not key.endswith(".DQ")})
    candidates = []
    for program in programs:
        words = shlex.split(program.command)
        serves_all = not any(word.startswith(("-Q", "--queues")) for word in words)
        served = tuple(queue for queue in queues if serves_all or queue in words)
        candidates.append((program.name, QueueLayout("dramatiq", place.database, place.prefix, served)))
    return candidates
