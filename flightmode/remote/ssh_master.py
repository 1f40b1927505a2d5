"""Runs the user's `ssh` as the master of one connection.

~/.ssh/config decides how to reach the host and how to log in.  We decide which host key counts, and
what the connection carries.
"""

import asyncio
import os
import re
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from flightmode.errors import ProgramMissing
from flightmode.remote.known_hosts import list_pinned_keys, name_known_host, pin_host_key
from flightmode.remote.ssh_config import read_ssh_settings
from flightmode.remote.ssh_failures import check_key_file, explain_failed_login, is_login_denied
from flightmode.remote.ssh_login import SshLogin
from flightmode.remote.ssh_prompts import SshPrompts, can_prompt

CONNECT_S: Final = 15
_LOGIN_S: Final = 60.0
"""An agent may wait for a fingerprint, and a server for an approval on a phone."""
_ALIVE_S: Final = 5
SILENT_LINK_S: Final = _LOGIN_S + _ALIVE_S
"""The silence after which ssh ends a link."""
_POLL_S: Final = 0.01
_OPTIONS: Final = (
    *("ControlMaster=yes", "ControlPersist=no", "LogLevel=ERROR"),
    # ssh applies this limit to the login too.
    *(f"ServerAliveInterval={_ALIVE_S}", f"ServerAliveCountMax={_LOGIN_S / _ALIVE_S:.0f}"),
    *("ForwardAgent=no", "ForwardX11=no", "ClearAllForwardings=yes", "Tunnel=no"),
    *("RemoteCommand=none", "RequestTTY=no", "PermitLocalCommand=no", "ConnectionAttempts=1"),
    *("GlobalKnownHostsFile=/dev/null", "HashKnownHosts=no", "UpdateHostKeys=no", "CheckHostIP=no"),
    *("VerifyHostKeyDNS=no", "NoHostAuthenticationForLocalhost=no"),
    # Only the first SetEnv counts, and it can't be empty.
    "SetEnv=FLIGHTMODE_SSH=1",
)
_NEWER_OPTIONS: Final = {"forkafterauthentication": "no", "knownhostscommand": "none", "channeltimeout": "none"}
"""Only for an `ssh` that knows them.  Our IgnoreUnknown would replace the user's."""
_IGNORE_INTERRUPT: Final = "trap '' INT; exec \"$@\""
"""After Ctrl-C, our clean-up still needs the connection."""
_GUARD: Final = 'read -r _; kill "$1"; rm -rf "$2"'
"""Its input ends when we do, even by SIGKILL."""
_SHORT_PATH: Final = re.compile(r"/[\w./-]{1,60}", re.ASCII)
"""A socket's path has 104 bytes on a Mac.  We add 18 to the directory, and ssh adds 17."""


class SshMaster:
    """An `ssh` process and its private directory.  It belongs to no event loop."""

    process: subprocess.Popen[bytes]

    def __init__(self) -> None:
        places = (os.environ.get("XDG_RUNTIME_DIR", ""), tempfile.gettempdir())
        base = next((each for each in places if _SHORT_PATH.fullmatch(each) and os.access(each, os.W_OK)), "/tmp")
        self._directory = Path(tempfile.mkdtemp(prefix="fm-ssh-", dir=base))
        self._stack = ExitStack()
        self._stack.callback(shutil.rmtree, self._directory, ignore_errors=True)
        self.socket = self._directory / "s"
        self.sessions = set[object]()

    async def log_in(self, name: str, host: str, login: SshLogin) -> None:
        """Connect, and pin the host's key at the first contact.  Raises what `SshHost.connect` does."""
        if shutil.which("ssh") is None:
            text = "`ssh` is not on the PATH. Flightmode reaches its machines with OpenSSH's client"
            raise ProgramMissing(text, hint="sudo apt-get install openssh-client")
        if login.key is not None:
            check_key_file(login.key)
        options = login.list_options()
        settings = await asyncio.to_thread(read_ssh_settings, login.alias or host, options)
        # ssh gets a copy, because it notes a new key before the host has proven to own it.
        copy, where = self._directory / "known_hosts", name_known_host(host, login.port).lower()
        pinned = list_pinned_keys(login.known_hosts, host, login.port)
        copy.write_text("".join(f"{where} {key}\n" for key in pinned))
        ours = [*_OPTIONS, *(f"{key}={value}" for key, value in _NEWER_OPTIONS.items() if key in settings)]
        ours += [f"ControlPath={self.socket}", f"UserKnownHostsFile={copy}", f"HostKeyAlias={where}"]
        ours += [f"StrictHostKeyChecking={'yes' if pinned else 'accept-new'}"]
        if pinned:
            ours.append(f"HostKeyAlgorithms={_prefer_pinned_types(settings['hostkeyalgorithms'][0], pinned)}")
        prompts = SshPrompts(self._directory, self._stack) if can_prompt() else None
        # The time limit also runs while a jump host's question waits for the user.
        if prompts is None or not settings.keys() & {"proxyjump", "proxycommand"}:
            ours.append(f"ConnectTimeout={CONNECT_S}")
        if prompts is None and "SSH_ASKPASS" not in os.environ:
            ours.append("BatchMode=yes")
        self._spawn(["ssh", "-N", *options, *(f"-o{each}" for each in ours), "--", login.alias or host], prompts)
        is_in = await self._wait_for_login(prompts)
        said = self.read_errors()
        if not pinned and (is_in or is_login_denied(said)):
            for key in list_pinned_keys(copy, host.lower(), login.port):
                pin_host_key(login.known_hosts, host, login.port, key)
        if not is_in:
            raise await asyncio.to_thread(explain_failed_login, name, host, login, said, settings)

    def _spawn(self, argv: list[str], prompts: SshPrompts | None) -> None:
        asks_elsewhere = os.environ.get("SSH_ASKPASS_REQUIRE") in ("prefer", "force")
        with (self._directory / "errors").open("ab") as errors:
            self.process = subprocess.Popen(
                ["/bin/sh", "-c", _IGNORE_INTERRUPT, "sh", *argv],
                stdin=subprocess.DEVNULL,
                stdout=errors,
                stderr=errors,
                env=os.environ | ({} if prompts is None or asks_elsewhere else prompts.environment),
                start_new_session=prompts is None,
            )
        self._stack.callback(_end_process, self.process)
        guard = subprocess.Popen(
            ["/bin/sh", "-c", _GUARD, "sh", str(self.process.pid), self._directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._stack.callback(self._stack.enter_context(guard).kill)

    async def _wait_for_login(self, prompts: SshPrompts | None) -> bool:
        until_s = time.monotonic() + _LOGIN_S
        while not self.socket.exists():
            if self.process.poll() is not None or time.monotonic() > until_s:
                return False
            if prompts is not None and await prompts.answer_question():
                until_s = time.monotonic() + _LOGIN_S
            await asyncio.sleep(_POLL_S)
        return True

    def read_errors(self) -> str:
        """Return what ssh has printed."""
        path = self._directory / "errors"
        return path.read_text(errors="replace") if path.exists() else ""

    def close(self) -> None:
        """End the connection.  May be repeated."""
        self._stack.close()


def _prefer_pinned_types(algorithms: str, pinned: list[str]) -> str:
    """ssh sorts only its default list.  With the user's own, the host would show another of its keys."""
    types = {each.partition(" ")[0] for each in pinned}
    if "ssh-rsa" in types:
        types |= {"rsa-sha2-512", "rsa-sha2-256"}
    return ",".join(sorted(algorithms.split(","), key=lambda each: each not in types))


def _end_process(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(1.0)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
