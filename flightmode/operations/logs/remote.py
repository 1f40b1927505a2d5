"""Reads one log from several machines over SSH, and merges the lines by time."""

import asyncio
import heapq
import json
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from typing import Any, Final

from flightmode.errors import FlightmodeError, HostKeyChanged, HostUnreachable, KeyUnusable, LogsIncomplete
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.logs import sources
from flightmode.operations.logs.sources import LogPeriod, LogSource
from flightmode.remote.ssh import SshHost

RETRY_S: Final = 2.0
_REFUSED_RETRY_S: Final = 30.0
"""A machine refuses logins while it boots.  Many refusals would get our address blocked."""
_SILENT_S: Final = 120.0
_GATHER_S: Final = 0.3
"""How long a new line waits for earlier ones of other machines."""
_CHUNK: Final = 1 << 16


@dataclass(frozen=True, slots=True)
class LogLine:
    """One entry of a log.  Its text may have several lines, and any character."""

    wall_s: float
    machine: str
    service: str
    text: str


Show = Callable[[LogLine], None]


class MachineLog:
    """One machine's log, and how far it has been read."""

    def __init__(self, cluster_dir: ClusterDir, source: LogSource, name: str, report: Report) -> None:
        self._cluster_dir, self._source, self.name, self._report = cluster_dir, source, name, report
        self._host: SshHost | None = None
        self._cursor: str | None = None
        self.failure: FlightmodeError | None = None

    async def read_past(self, period: LogPeriod) -> AsyncGenerator[LogLine]:
        """Yield the period's lines.  If that ends early, `failure` says why."""
        command = sources.past_lines_command(self._cluster_dir.config, self._source, self.name, period)
        try:
            async with aclosing(self._read_log_lines(command, _SILENT_S)) as lines:
                async for line in lines:
                    if line.wall_s >= period.since_s:
                        yield line
        except FlightmodeError as failure:
            await self._report_failure_and_close(failure)

    async def follow(self, since_s: float, take: Show) -> None:
        """Pass on each new line, also after a reboot.  Returns only if no retry can help."""
        config = self._cluster_dir.config
        while not isinstance(self.failure, HostKeyChanged | KeyUnusable):
            if self.failure is not None:
                is_refused = not isinstance(self.failure, HostUnreachable | LogsIncomplete)
                await asyncio.sleep(_REFUSED_RETRY_S if is_refused else RETRY_S)
            if self._cursor is None:
                async for line in self.read_past(LogPeriod(None, since_s)):
                    take(line)
            if self._cursor is None:
                continue
            try:
                command = sources.follow_command(config, self._source, self.name, self._cursor)
                async for line in self._read_log_lines(command, None):
                    take(line)
                raise LogsIncomplete(f"{self.name} has stopped sending its log")
            except FlightmodeError as failure:
                await self._report_failure_and_close(failure)

    async def close(self) -> None:
        """End the connection.  The next read opens a new one."""
        host, self._host = self._host, None
        if host is not None:
            await host.close()

    async def _report_failure_and_close(self, failure: FlightmodeError) -> None:
        if type(failure) is not type(self.failure):
            self._report(Caution(f"No lines from {self.name}: {failure.message}"))
        self.failure = failure
        await self.close()

    async def _read_log_lines(self, command: str, silent_s: float | None) -> AsyncGenerator[LogLine]:
        anchor = ""
        async for text in self._read_output(command, silent_s):
            entry = _parse_journal_entry(text.removeprefix(sources.ANCHOR))
            if entry is None or entry["__CURSOR"] == self._cursor:
                continue
            if text.startswith(sources.ANCHOR):
                anchor = entry["__CURSOR"]
            else:
                self._cursor = entry["__CURSOR"]
                yield _entry_to_log_line(entry, self.name, self._source)
        self._cursor = self._cursor or anchor

    async def _read_output(self, command: str, silent_s: float | None) -> AsyncGenerator[bytes]:
        """Yield the complete lines of a command.  Raises an error unless it ends well."""
        if self._host is None:
            address, login = self._cluster_dir.host_of(self.name), ssh_login_of(self._cluster_dir, self.name)
            self._host = await SshHost.connect(self.name, address, login)
            if self.failure is not None and not isinstance(self.failure, LogsIncomplete):
                self._report(Caution(f"{self.name} answers again."))
                self.failure = None
        process, rest = await self._host.start_command(command), b""
        try:
            while piece := await asyncio.wait_for(process.stdout.read(_CHUNK), silent_s):
                *lines, rest = (rest + piece).split(b"\n")
                for line in lines:
                    yield line
            said = (await process.stderr.read()).decode(errors="replace").strip()
            await process.wait_closed()
        except OSError as wrong:
            why = str(wrong) or "no answer in time"
            raise HostUnreachable(f"lost the SSH connection to {self.name}: {why}") from None
        if process.returncode is None:
            raise HostUnreachable(f"lost the SSH connection to {self.name}")
        if process.returncode != 0:
            why = said[-500:] or f"exit status {process.returncode}"
            raise LogsIncomplete(f"{self.name} can't read its log: {why}")


def _parse_journal_entry(text: bytes) -> dict[str, Any] | None:
    """Return None for other output, such as the greeting of a login script."""
    try:
        entry = json.loads(text.decode(errors="replace"))
    except ValueError:
        return None
    return entry if isinstance(entry, dict) and "__CURSOR" in entry else None


def _entry_to_log_line(entry: dict[str, Any], machine: str, source: LogSource) -> LogLine:
    """Name the service by its unit, which a program can't choose.  Only systemd sets UNIT."""
    unit = entry.get("UNIT" if entry.get("_PID") == "1" else "_SYSTEMD_UNIT")
    service = _decode_journal_field(unit).removeprefix("flightmode-").removesuffix(".service")
    wall_s = int(entry["__REALTIME_TIMESTAMP"]) / 1e6
    return LogLine(wall_s, machine, service or source.name, _decode_journal_field(entry.get("MESSAGE")))


def _decode_journal_field(value: object) -> str:
    """journalctl gives unprintable text as a list of bytes, and a repeated field as a list."""
    if not isinstance(value, list):
        return "" if value is None else str(value)
    if all(isinstance(each, int) for each in value):
        return bytes(value).decode(errors="replace")
    return "\n".join(map(_decode_journal_field, value))


async def show_logs(logs: Sequence[MachineLog], period: LogPeriod, show: Show, *, follow: bool) -> None:
    """Show the lines of all machines.  Raises LogsIncomplete at the end, if any are missing."""
    began_s = time.time()
    async with AsyncExitStack() as stack:
        for log in logs:
            stack.push_async_callback(log.close)
        newest = deque[LogLine](maxlen=period.count)
        streams = [await stack.enter_async_context(aclosing(e.read_past(period))) for e in logs]
        await _merge_by_time(streams, show if period.count is None else newest.append)
        for line in newest:
            show(line)
        if follow and any(each.failure is None for each in logs):
            await _follow_all(logs, period.since_s or began_s, show)
    if failed := {each.name: each.failure for each in logs if each.failure is not None}:
        hint = next(iter(failed.values())).hint_text
        raise LogsIncomplete(f"the lines of {' and '.join(failed)} are missing", hint=hint)


async def _merge_by_time(streams: Sequence[AsyncGenerator[LogLine]], show: Show) -> None:
    """Keep each machine's own order, also if its clock was set back."""
    firsts: list[Awaitable[LogLine | None]] = [anext(each, None) for each in streams]
    heads = dict(zip(streams, await asyncio.gather(*firsts), strict=True))
    while waiting := [(line, stream) for stream, line in heads.items() if line is not None]:
        line, stream = min(waiting, key=lambda each: each[0].wall_s)
        show(line)
        heads[stream] = await anext(stream, None)


async def _follow_all(logs: Sequence[MachineLog], since_s: float, show: Show) -> None:
    arrived = [list[LogLine]() for _ in logs]
    running = {asyncio.create_task(log.follow(since_s, lines.append)) for log, lines in zip(logs, arrived, strict=True)}
    try:
        while running:
            ended, running = await asyncio.wait(running, timeout=_GATHER_S)
            for line in heapq.merge(*arrived, key=lambda each: each.wall_s):
                show(line)
            for lines in arrived:
                lines.clear()
            for task in ended:
                task.result()
    finally:
        # Repeat the cancellation until every task has ended.
        while running:
            for task in running:
                task.cancel()
            _, running = await asyncio.wait(running, timeout=_GATHER_S)
