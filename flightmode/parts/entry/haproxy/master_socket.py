"""Reads and controls HAProxy's workers, through the socket of its master process."""

import asyncio
import csv
import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import HaproxyRefuses, HaproxySilent
from flightmode.model.web.haproxy import ROUTER_SOCKET, HaproxyStatsRow, HaproxyWorker, HaproxyWorkers
from flightmode.polling import Poll

SOCKET: Final = "master.sock"
_WITHIN_S: Final = 3.0
_LOOKS: Final = 3
_RETURNS_WITHIN_S: Final = 10.0
_RELOADS_WITHIN_S: Final = 30.0
_ASKS_AGAIN_S: Final = 2.0
_PAUSE_S: Final = 0.05
_MASTER: Final = re.compile(r"^\d+\s+master\s+(\d+) \[failed: (\d+)\]", re.MULTILINE)
_WORKER: Final = re.compile(r"^(\d+)\s+worker\s", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class HaproxyProcesses:
    """The answer to `show proc`."""

    reloads: int
    failures: int
    """How many reloads have failed since the last that succeeded."""
    current: int
    old: tuple[int, ...]


class HaproxyMaster:
    """One HAProxy.  Every method raises HaproxySilent."""

    def __init__(self, run_dir: Path) -> None:
        self._socket = run_dir / SOCKET

    async def read_worker_stats(self) -> HaproxyWorkers:
        """Return the statistics of all workers."""
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + _RETURNS_WITHIN_S
        looks = 0
        while True:
            looks += 1
            try:
                workers = await self._query_all_workers()
            except HaproxySilent:
                # After a start or a reload, the master restarts itself while its worker serves.
                if loop.time() > ends_s or not self._has_worker():
                    raise
            else:
                # An old worker may have ended between two commands.
                if not workers.silent or looks >= _LOOKS:
                    return workers
            await asyncio.sleep(_PAUSE_S)

    async def read_table(self, pid: int, table: str) -> str:
        """Return a worker's stick table, as HAProxy prints it."""
        answer = await self._send_command(f"@!{pid} show table {table}")
        if not answer.startswith("# table:"):
            raise HaproxySilent(f"HAProxy does not show the table {table}")
        return answer

    async def send_worker_command(self, pid: int, command: str) -> None:
        """Give a worker a command that has no output.  Raises HaproxyRefuses."""
        if answer := (await self._send_command(f"@!{pid} {command}")).strip():
            raise HaproxyRefuses(f"HAProxy refuses `{command}`: {answer}")

    async def reload(self) -> None:
        """Reload, and wait for the new worker.  Raises HaproxyRefuses if none starts."""
        before = await self._list_processes()
        loop = asyncio.get_running_loop()
        asked_s = None
        async for _ in Poll(_RELOADS_WITHIN_S, _PAUSE_S, late_try=False, now_s=loop.time):
            # The master closes its connections while it reloads.
            with suppress(HaproxySilent):
                processes = await self._list_processes()
                if processes.current != before.current:
                    return
                if processes.failures > before.failures:
                    raise HaproxyRefuses("HAProxy could not start with its new configuration")
                # A master ignores the request if it is still busy with the previous reload.
                is_due = asked_s is None or loop.time() - asked_s > _ASKS_AGAIN_S
                if is_due and processes.reloads == before.reloads:
                    asked_s = loop.time()
                    await self._send_command("reload")
        raise HaproxySilent(f"HAProxy has no new worker {_RELOADS_WITHIN_S:g} s after a reload")

    def _has_worker(self) -> bool:
        with socket.socket(socket.AF_UNIX) as knock:
            knock.setblocking(False)
            return knock.connect_ex(str(self._socket.with_name(ROUTER_SOCKET))) == 0

    async def _query_all_workers(self) -> HaproxyWorkers:
        processes = await self._list_processes()
        pids = (processes.current, *processes.old)
        current, *old = await asyncio.gather(*map(self._query_worker_stats, pids))
        if current is None:
            raise HaproxySilent("HAProxy's worker does not answer")
        answering = tuple(worker for worker in old if worker is not None)
        return HaproxyWorkers(current, answering, len(old) - len(answering))

    async def _query_worker_stats(self, pid: int) -> HaproxyWorker | None:
        try:
            # 6: backends and servers, without the frontends.
            return HaproxyWorker(pid, parse_stats(await self._send_command(f"@!{pid} show stat -1 6 -1")))
        except HaproxySilent:
            return None

    async def _list_processes(self) -> HaproxyProcesses:
        return parse_processes(await self._send_command("show proc"))

    async def _send_command(self, command: str) -> str:
        try:
            async with asyncio.timeout(_WITHIN_S):
                reader, writer = await asyncio.open_unix_connection(self._socket)
                try:
                    writer.write(f"{command}\n".encode())
                    writer.write_eof()
                    return (await reader.read()).decode(errors="replace")
                finally:
                    writer.close()
        except FileNotFoundError, ConnectionRefusedError:
            raise HaproxySilent("HAProxy is not running") from None
        except OSError as wrong:
            why = wrong.strerror or f"no answer within {_WITHIN_S:g} s"
            raise HaproxySilent(f"HAProxy can't be reached at {self._socket}: {why}") from None


def parse_processes(answer: str) -> HaproxyProcesses:
    """Parse the answer to `show proc`.  Raises HaproxySilent if there is no current worker."""
    newer, _, older = answer.partition("# old workers")
    master = _MASTER.search(newer)
    current = _WORKER.search(newer)
    if master is None or current is None:
        raise HaproxySilent("HAProxy has no worker that takes connections")
    old = tuple(map(int, _WORKER.findall(older)))
    return HaproxyProcesses(int(master[1]), int(master[2]), int(current[1]), old)


def parse_stats(answer: str) -> dict[str, HaproxyStatsRow]:
    """Parse the answer to `show stat`.  Raises HaproxySilent if it is cut off, or is an error."""
    if not (answer.startswith("# pxname,") and answer.endswith("\n\n")):
        raise HaproxySilent("HAProxy's statistics are incomplete")
    rows = {}
    for columns in csv.DictReader(answer[2:].splitlines()):
        name = f"{columns['pxname']}/{columns['svname']}".removesuffix("/BACKEND")
        responses = [int(columns[f"hrsp_{hundred}xx"] or 0) for hundred in range(1, 6)]
        rows[name] = HaproxyStatsRow(
            status=columns["status"],
            weight=int(columns["uweight"] or 0),
            under_way=int(columns["scur"] or 0),
            answered=sum(responses),
            failed=responses[-1],
            # A star marks a check that is under way.
            check=columns["check_status"].removeprefix("* "),
            check_status=columns["check_code"],
            denied=int(columns["dresp"] or 0),
        )
    return rows
