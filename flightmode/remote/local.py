"""Runs commands on this machine in the way that `ssh.py` runs them on another one."""

import asyncio
import subprocess
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from flightmode.errors import HostRefused
from flightmode.remote.port import CommandStreams, RemoteCommandResult
from flightmode.remote.terminal import has_terminal, relay_streams


class LocalHost:
    """This machine; a `Shell`.  The caller is root."""

    def __init__(self, name: str) -> None:
        self.name = name

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        async with _start_shell(command, PIPE) as process, asyncio.timeout(within_s):
            said = await process.communicate(stdin or b"")
            return RemoteCommandResult(await process.wait(), *(each.decode(errors="replace") for each in said))

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise HostRefused(f"{self.name}: {path} can be installed only over SSH")

    async def close(self) -> None:
        """There is no connection to close."""

    @asynccontextmanager
    async def open_command_streams(self, command: str) -> AsyncIterator[CommandStreams]:
        async with _start_shell(command, PIPE, subprocess.STDOUT) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            yield CommandStreams(process.stdin.write, process.stdout.readline)

    async def run_attached(self, command: str, interrupt: Callable[[], None]) -> None:
        if has_terminal():
            async with _start_shell(command, None, None) as process:
                await process.wait()
            return
        # The command gets pipes of its own.  It could reopen ours with more rights than we gave.
        async with _start_shell(command, PIPE) as process:
            await relay_streams(process, interrupt)


@asynccontextmanager
async def _start_shell(command: str, streams: int | None, errors: int | None = PIPE) -> AsyncIterator[Process]:
    """Start a command, and end it with the block.  With pipes, Ctrl-C does not reach it."""
    process = await asyncio.create_subprocess_exec(
        *("sh", "-c", command), stdin=streams, stdout=streams, stderr=errors, start_new_session=streams is not None
    )
    try:
        yield process
    finally:
        if process.stdin is not None:
            process.stdin.close()
        with suppress(ProcessLookupError):
            process.terminate()
        await process.communicate()
