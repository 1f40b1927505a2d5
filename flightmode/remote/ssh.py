"""Runs commands on a host over SSH.

The first contact pins the host's key in a known-hosts file beside flightmode.toml.  From then on
another key is refused, because it means another machine or a man in the middle.  All commands share
one connection.  Secrets go through standard input, never through arguments.
"""

import asyncio
import base64
import os.path
import re
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Self

from flightmode.errors import HostRefused, HostUnreachable, SudoRefused
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.remote import ssh_control
from flightmode.remote.login_shell import RUN_COMMAND, build_sh_call
from flightmode.remote.port import CHECKED_INPUT_BYTES, RemoteCommandResult
from flightmode.remote.ssh_failures import summarize_errors
from flightmode.remote.ssh_login import SshLogin
from flightmode.remote.ssh_master import SILENT_LINK_S, SshMaster
from flightmode.remote.ssh_pool import open_master
from flightmode.remote.ssh_session import KILLED, PRINT_MARKS, SshSession
from flightmode.shell_template import sh

__all__ = ["SshHost", "SshLogin"]

_START_S = 60.0
_UMASK = "umask 022"
"""A hardened login has 027 or 077, which sudo keeps.  Our services couldn't read their files.
`sh` sets it, because nushell and elvish have no such command."""
_REPORT_SIGNAL = """trap : INT QUIT TERM; exec 3>&2 2>/dev/null; (exec "$@" 2>&3 3>&-); exit $?"""
"""OpenSSH does not tell which signal ended a command.  A shell that outlives it does.  Its own "Killed" is dropped."""
_NOT_AS_ROOT = re.compile(r'\APlease login as the user "([\w.-]+)" rather than the user "root"')
"""What a cloud image prints in place of running any command of root (cloud-init, disable_root)."""


class SshHost:
    """One host; a `RemoteHost`."""

    def __init__(self, name: str, master: SshMaster, *, sudo: bool) -> None:
        self.name = name
        self._master = master
        self._sudo = "sudo -n " if sudo else ""
        self._sessions = set[SshSession]()

    @classmethod
    async def connect(cls, name: str, host: str, login: SshLogin) -> Self:
        """Log in, unless this process has a working connection.  The first contact pins the host's key.

        Raises HostUnreachable, HostRefused, SudoRefused or HostKeyChanged.  Raises KeyUnusable if the
        private key or ~/.ssh/config can't be used, and ProgramMissing without `ssh`.
        """
        there = cls(name, await open_master(name, host, login, _probe_link), sudo=login.user != "root")
        # A refusal of sudo would pass for any command's answer.
        if login.user != "root" and (tried := await there.run("true", within_s=_START_S)).status != 0:
            raise _build_sudo_error(name, host, login, tried)
        return there

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        script, sent = _wrap_input(stdin or b"")
        script = f"{_UMASK}; {script}"
        # Without `exec`, elvish would replace the command's exit status by its own.
        line = f"exec {self._sudo}{build_sh_call(script, command)}"
        lost = f"{self.name}: lost the SSH connection during `{command[:80]}`"
        try:
            async with asyncio.timeout(within_s):
                session = await SshSession.start(self._master, line)
                self._sessions.add(session)
                try:
                    out, err = (each.decode(errors="replace") for each in await session.finish(sent))
                finally:
                    self._sessions.discard(session)
                    session.close()
        except OSError as wrong:
            raise HostUnreachable(f"{lost}: {self._explain_loss(wrong)}") from None
        if session.returncode is None:
            raise HostUnreachable(f"{lost}: {self._explain_loss(None)}")
        if session.returncode != 0 and (other := _NOT_AS_ROOT.match(out)):
            raise HostRefused(
                f'{self.name} allows no login of root: set its ssh_user = "{other[1]}" in '
                f"flightmode.toml, or name a new machine as NAME={other[1]}@HOST"
            )
        killed = "\nkilled by a signal" if session.returncode == KILLED else ""
        return RemoteCommandResult(session.returncode, out, err + killed)

    def _explain_loss(self, wrong: OSError | None) -> str:
        if isinstance(wrong, TimeoutError | ssh_control.SshRequestRefused):
            return str(wrong) or "no answer in time"
        return summarize_errors(self._master.read_errors()) or str(wrong or "it was closed")

    async def start_command(
        self, command: str, *, on_terminal: bool = False, reports_signal: bool = False
    ) -> SshSession:
        """Start a shell command, with streams of its own or on our terminal.  Raises HostUnreachable.

        With `reports_signal`, the status after a signal is 128 plus its number.
        """
        parent = sh(t"sh -c {_REPORT_SIGNAL} sh ") if reports_signal else ""
        script = f"exec {RUN_COMMAND}" if on_terminal else f"{PRINT_MARKS}; exec {RUN_COMMAND}"
        line = f"exec {parent}{self._sudo}{build_sh_call(script, command)}"
        try:
            async with asyncio.timeout(_START_S):
                session = await SshSession.start(self._master, line, on_terminal=on_terminal)
        except OSError as wrong:
            why = self._explain_loss(wrong)
            if isinstance(wrong, TimeoutError) and self._master.sessions:
                why += "; MaxSessions in its sshd_config may be too low"
            raise HostUnreachable(f"{self.name}: could not start a session: {why}") from None
        self._sessions.add(session)
        return session

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        draft = f"{path}.flightmode-new"
        move = render_durable_move(sh(t"{draft}"), sh(t"{path}"))
        write = sh(
            t"umask 077 && cat > {draft} && "
            # A lost link looks like the end of the input.
            t'[ "$(wc -c < {draft})" -eq {len(content)} ] && '
            t"chown {owner} {draft} && "
            t"chmod {mode:04o} {draft} && {move:raw}"
        )
        # As root it would follow whatever a link there leads to: its owner could have any file.
        whose = t'whose=$(stat -c %U {os.path.dirname(path)}) && runuser -u "$whose" --'
        done = await self.run(sh(t"{whose} sh -c {write}"), stdin=content)
        if done.status != 0:
            raise HostRefused(f"{self.name}: {path} can't be written: {done.err.strip()}")

    @asynccontextmanager
    async def forward_port(self, host: str, port: int) -> AsyncIterator[int]:
        """A port of this machine that leads, through the link, to what that host can reach.

        Raises HostRefused.
        """
        with socket.create_server(("127.0.0.1", 0)) as free:
            local: int = free.getsockname()[1]
        forward = (ssh_control.LOCAL_FORWARD, "127.0.0.1", local, host, port)
        try:
            (await ssh_control.send_request(self._master.socket, ssh_control.OPEN_FORWARD, *forward)).close()
        except OSError as wrong:
            raise HostRefused(f"{self.name} can't forward to {host}:{port}: {self._explain_loss(wrong)}") from None
        try:
            yield local
        finally:
            # A lost link has closed the port already.
            with suppress(OSError):
                (await ssh_control.send_request(self._master.socket, ssh_control.CLOSE_FORWARD, *forward)).close()

    async def close(self) -> None:
        """Close our sessions.  The connection stays for the next `connect`."""
        while self._sessions:
            self._sessions.pop().close()
        # Transports close their sockets in the loop's next turn.
        await asyncio.sleep(0)


def _wrap_input(stdin: bytes) -> tuple[str, bytes]:
    """Return the script that runs a command and its input, so that the command starts only when that has arrived.

    A lost link looks like the end of the input, and half a script would run.  The input waits in a
    variable, because it may be a secret.
    """
    if not 0 < len(stdin) <= CHECKED_INPUT_BYTES:
        return f"{PRINT_MARKS}; exec {RUN_COMMAND}", stdin
    sent = base64.b64encode(stdin)
    receive = f'fm_input=$(cat) && [ "${{#fm_input}}" -eq {len(sent)} ]'
    feed = '{ printf %s "$fm_input" | base64 -d; } 2>/dev/null'
    return f"{PRINT_MARKS}; {receive} && {feed} | {RUN_COMMAND}", sent


async def _probe_link(master: SshMaster) -> bool:
    """Whether the host still answers.  ssh's keepalives end a silent link within the time limit."""
    try:
        async with asyncio.timeout(SILENT_LINK_S + 5):
            with closing(await SshSession.start(master, "true")) as session:
                await session.finish()
    except OSError:
        # Commands that we gave up count against MaxSessions while they hang.  Only a new link has room then.
        if not master.sessions:
            return False
    return await ssh_control.is_master_alive(master.socket)


def _build_sudo_error(name: str, host: str, login: SshLogin, tried: RemoteCommandResult) -> SudoRefused:
    said = " ".join((tried.err or tried.out).split())
    rule = f"{login.user} ALL=(ALL) NOPASSWD: ALL"
    return SudoRefused(
        f"{name} ({host}): {login.user} can't use sudo without a password ({said}). Flightmode "
        f"never types one. There, run `sudo visudo -f /etc/sudoers.d/zz-flightmode` and add the "
        f"line `{rule}`. Or log in as root (its ssh_user in flightmode.toml)",
        hint=login.format_command("ssh", host),
    )
