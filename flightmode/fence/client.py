"""Talks to the fence over its Unix socket, one JSON object per packet (rust/fence/src/protocol.rs).

Every call opens its own connection, which costs microseconds.  So a timeout leaves nothing to
resynchronize, the fence doesn't carry out a call that was abandoned, and a restarted agent or fence
needs no handshake.
"""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from flightmode.errors import FenceRefused, FenceUnreachable
from flightmode.fence.port import (
    FenceEvent,
    FenceReport,
    FenceStartRequest,
    PostmasterExited,
    PrimaryFenced,
    ProcessTreeEmpty,
)
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole

CALL_S: Final = 1.0
_PACKET_MAX: Final = 64 * 1024


class FenceClient:
    """The client of the fence that listens at `path`."""

    def __init__(self, path: Path, *, timeout_s: float = CALL_S) -> None:
        self.path = path
        self._timeout_s = timeout_s
        self._heartbeats_to: tuple[str, ...] = ()
        """The fence's heartbeat targets at the last status.  Empty while it doesn't answer."""

    async def start_postgres(self, request: FenceStartRequest) -> int:
        command = request.command
        started = await self._call_fence(
            "start",
            argv=command.argv,
            env=dict(command.environment),
            uid=command.uid,
            gid=command.gid,
            directory=str(command.directory),
            log=str(command.log),
            role=request.role,
            term=request.term,
            deadline_s=request.deadline_s,
            counted_s=request.counted_s,
        )
        return int(started["pid"])

    async def extend_deadline(self, term: int, deadline_s: float, counted_s: float | None = None) -> None:
        await self._call_fence("extend", term=term, deadline_s=deadline_s, counted_s=counted_s)

    async def lift_deadline(self, term: int) -> None:
        await self._call_fence("lift", term=term)

    async def set_role(self, role: PostgresRole, term: int) -> None:
        await self._call_fence("set_role", role=role, term=term)

    async def stop_postgres(self, mode: str) -> None:
        await self._call_fence("stop", mode=mode)

    async def revoke_permission(self) -> None:
        await self._call_fence("void")

    async def kill_postgres(self) -> None:
        await self._call_fence("kill")

    async def status(self) -> FenceView:
        self._heartbeats_to = ()
        said = await self._call_fence("status")
        with _translate_parse_errors():
            self._heartbeats_to = tuple(said.get("heartbeats", {}).get("to", ()))
            return _parse_fence_view(said)

    async def report(self) -> FenceReport:
        said = await self._call_fence("status")
        with _translate_parse_errors():
            return _parse_fence_report(said)

    async def send_heartbeats(self, to: tuple[str, ...]) -> None:
        # A restarted fence has forgotten its targets, which the next status shows.
        if to != self._heartbeats_to:
            await self._call_fence("heartbeat", to=to)

    async def events(self) -> AsyncIterator[FenceEvent]:
        with self._connection() as door:
            async with asyncio.timeout(self._timeout_s):
                await self._send_request(door, "subscribe", {})
            while True:
                said = await self._receive_packet(door)
                with _translate_parse_errors():
                    event = _parse_event(said)
                yield event

    # ------------------------------------------------------------------ the wire

    async def _call_fence(self, command: str, **arguments: object) -> dict[str, Any]:
        with self._connection() as door:
            async with asyncio.timeout(self._timeout_s):
                return await self._send_request(door, command, arguments)

    @contextmanager
    def _connection(self) -> Iterator[socket.socket]:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as door:
                door.setblocking(False)
                yield door
        except TimeoutError:
            raise FenceUnreachable(f"no answer from {self.path} in {self._timeout_s} s") from None
        except PermissionError as error:
            raise FenceRefused("peer_refused", f"{self.path}: {error.strerror}") from error
        except OSError as error:
            raise FenceUnreachable(f"{self.path}: {error.strerror or error}") from error

    async def _send_request(self, door: socket.socket, command: str, arguments: dict[str, object]) -> dict[str, Any]:
        loop = asyncio.get_running_loop()
        await loop.sock_connect(door, str(self.path))
        request = {"id": 1, "cmd": command, **arguments}
        await loop.sock_sendall(door, json.dumps(request).encode())
        reply = await self._receive_packet(door)
        with _translate_parse_errors():
            if (error := reply.get("error")) is not None:
                raise FenceRefused(error["code"], error["message"])
            done: dict[str, Any] = reply["ok"]
        return done

    async def _receive_packet(self, door: socket.socket) -> dict[str, Any]:
        packet = await asyncio.get_running_loop().sock_recv(door, _PACKET_MAX)
        if not packet:
            raise FenceUnreachable(f"the fence at {self.path} has closed the connection")
        with _translate_parse_errors():
            said = json.loads(packet)
            if not isinstance(said, dict):
                raise ValueError(said)
        return said


@contextmanager
def _translate_parse_errors() -> Iterator[None]:
    """Turn a parse error into FenceUnreachable.

    A fence of another version may send other fields.
    """
    try:
        yield
    except (KeyError, TypeError, ValueError) as error:
        raise FenceUnreachable(f"this version does not understand the fence's message: {error}") from None


def _parse_fence_view(said: dict[str, Any]) -> FenceView:
    verdict = said["verdict"]
    exit_ = said["last_exit"]
    return FenceView(
        reachable=True,
        running=said["pid"] is not None,
        tree_empty=said["tree_empty"],
        role=None if said["role"] is None else PostgresRole(said["role"]),
        term=said["term"],
        deadline_s=said["deadline_s"] if verdict == "armed" else None,
        lifted=verdict == "lifted",
        expired=verdict == "expired",
        level=said["level"],
        exited_s=None if exit_ is None else exit_["boottime_s"],
        ended_by=said["ended_by"],
    )


def _parse_fence_report(said: dict[str, Any]) -> FenceReport:
    exit_, heartbeats = said["last_exit"], said["heartbeats"]
    return FenceReport(
        view=_parse_fence_view(said),
        node=said["node"],
        version=said["version"],
        fence_pid=said["fence_pid"],
        fence_started_s=said["fence_started_s"],
        pid=said["pid"],
        started_s=said["started_s"],
        start_ticks=said["start_ticks"],
        verdict=said["verdict"],
        ended_by=said["ended_by"],
        mlocked=said["mlocked"],
        oom_protected=said["oom_protected"],
        realtime=said["realtime"],
        cgroup=said["cgroup"],
        port_cut=said["port_cut"],
        watchdog_timeout_s=said["watchdog_timeout_s"],
        missing=tuple(said["missing"]),
        last_exit=None if exit_ is None else _parse_exit(exit_),
        subscribers=said["subscribers"],
        heartbeats_to=tuple(heartbeats["to"]),
        heartbeats_sent=heartbeats["sent"],
        heartbeats_failed=heartbeats["failed"],
    )


def _parse_exit(said: dict[str, Any]) -> PostmasterExited:
    return PostmasterExited(said["pid"], said["exit_code"], said["signal"], said["boottime_s"])


def _parse_event(said: dict[str, Any]) -> FenceEvent:
    match said["event"]:
        case "exited":
            return _parse_exit(said)
        case "tree_empty":
            return ProcessTreeEmpty()
        case "fenced":
            return PrimaryFenced(said["term"], said["why"])
        case other:
            raise ValueError(f"event {other}")
