"""Ends long work that has stopped making progress.

No deadline fits both a small database and a large one on a slow disk.  So this asks the kernel whether the
work's processes still read, write or compute (proc(5)).  Work that does may take any time.
"""

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Final

STALL_S: Final = 1800.0
_LOOKS: Final = 30
"""It counts looks and not seconds, so the time of a suspended machine or command does not count."""
_LEAST_BYTES: Final = 64 << 10
_LEAST_CPU: Final = 0.003
"""A share of one core.  A program that only waits stays below both, despite its polls and keep-alives."""
_LEAST_TICKS: Final = 5


@dataclass(slots=True)
class _Work:
    """The programs that run within one `require_progress`."""

    counts_children: Callable[[], bool]
    sessions: set[int] = field(default_factory=set)
    ended: int = 0


_WATCHED: Final = ContextVar[tuple[_Work, ...]]("watched", default=())


@contextmanager
def count_program(session: int) -> Iterator[None]:
    """Count a program and its children as part of the work that has started it."""
    watched = _WATCHED.get()
    for work in watched:
        work.sessions.add(session)
    try:
        yield
    finally:
        for work in watched:
            work.sessions.discard(session)
            work.ended += 1


@asynccontextmanager
async def require_progress(
    what: str,
    error: Callable[[str], Exception],
    stall_s: float | None = None,
    *,
    server_dir: Path | None = None,
    file: IO[bytes] | None = None,
    counts_children: Callable[[], bool] = lambda: True,
) -> AsyncIterator[None]:
    """Cancel the block and raise `error`, once it has made no progress for `stall_s` (None: `STALL_S`).

    It sees the programs that the block runs, a PostgreSQL that works below `server_dir`, and the offset of `file`.
    So don't use it around a client of any other server: that client waits while its server works.
    While `counts_children` returns False, the work of the programs' children is no progress.
    """
    stall_s, work, limit = stall_s or STALL_S, _Work(counts_children), asyncio.timeout(None)

    async def watch() -> None:
        await _wait_for_stall(work, stall_s, server_dir, file)
        limit.reschedule(0)

    token = _WATCHED.set((*_WATCHED.get(), work))
    try:
        async with limit:
            watching = asyncio.create_task(watch())
            try:
                yield
            finally:
                watching.cancel()
    except TimeoutError:
        if not limit.expired():
            raise
        time = f"{stall_s / 60:.0f} minutes" if stall_s >= 120 else f"{stall_s:.0f} s"
        raise error(f"{what} made no progress for {time}, and was ended") from None
    finally:
        _WATCHED.reset(token)


async def _wait_for_stall(work: _Work, stall_s: float, server_dir: Path | None, file: IO[bytes] | None) -> None:
    least_ticks = max(stall_s * _LEAST_CPU * os.sysconf("SC_CLK_TCK"), _LEAST_TICKS)
    gains = deque[float](maxlen=_LOOKS)
    before: Mapping[int, float] | None = None
    last_marks = None
    while len(gains) < _LOOKS or sum(gains) >= 1:
        await asyncio.sleep(stall_s / _LOOKS)
        now = await asyncio.to_thread(
            _measure_processes, replace(work, sessions={*work.sessions}), server_dir, least_ticks
        )
        marks = (work.ended, file and os.lseek(file.fileno(), 0, os.SEEK_CUR))
        if now is None or before is None or marks != last_marks:
            gains.clear()
        else:
            # A new process counts in full: the backend of a small database does not live for two looks.
            gains.append(sum(abs(done - before.get(pid, 0)) for pid, done in now.items()))
        before, last_marks = now, marks


def _measure_processes(work: _Work, server_dir: Path | None, ticks: float) -> dict[int, float] | None:
    """Return how much each process has done, where 1 is the least that counts.  None: that is unknown.

    The postmaster is left out.  It inherits the counters of each backend that has refused one of our polls.
    """
    try:
        room = server_dir and os.path.realpath(server_dir)
        found, with_children = {}, work.counts_children()
        for pid, stat in _read_process_stats():
            program = int(stat[3]) if with_children else pid
            is_ours = program in work.sessions or (
                room and _works_below(pid, room) and _works_below(int(stat[1]), room)
            )
            if is_ours and (counters := _read_proc_file(pid, "io").split()):
                moved = int(counters[1]) + int(counters[3])
                found[pid] = moved / _LEAST_BYTES + (int(stat[11]) + int(stat[12])) / ticks
    except OSError:
        return None
    is_server_unseen = server_dir is not None and not found
    return found if os.path.exists("/proc/self/io") and not is_server_unseen else None


def _read_process_stats() -> Iterator[tuple[int, list[bytes]]]:
    """Yield the fields after the name, for each process that is no zombie.  The newest may end soon, and come first."""
    for pid in map(int, filter(str.isdecimal, reversed(os.listdir("/proc")))):
        stat = _read_proc_file(pid, "stat").rpartition(b")")[2].split()
        if stat and stat[0] != b"Z":
            yield pid, stat


def _read_proc_file(pid: int, name: str) -> bytes:
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""


def _works_below(pid: int, room: str) -> bool:
    try:
        return Path(os.readlink(f"/proc/{pid}/cwd")).is_relative_to(room)
    except OSError:
        # It has ended, or it is another user's.
        return False
