"""OpenSSH's own sshd on loopback, and a laptop's keys, agent and ssh config."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from chaos.programs import ROOT
from flightmode.remote.ssh import SshHost, SshLogin
from flightmode.remote.ssh_pool import close_masters
from tests.wait import WAIT_S, until_blocking

UNPACKED_SSHD = ROOT / "openssh-server"
_IN_NAMESPACE = 'mount --bind passwd /etc/passwd && mount -t tmpfs run /run && mkdir -m 755 /run/sshd && exec "$@"'
"""sshd needs a user and a directory, and root gets another home."""
needs_sshd = pytest.mark.skipif(
    os.geteuid() != 0 or not UNPACKED_SSHD.exists(), reason="needs root, and the sshd that `./dev prepare` unpacks"
)


class SshBed:
    """The server accepts the file `key`, and certificates by `ca`."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.home, self._stack, self.port = home, stack, free_port()
        self.login = SshLogin("root", self.port, home / "key", home / "my 100% cluster" / "known_hosts")
        self.login.known_hosts.parent.mkdir()
        self.run_shell("for name in key host ca; do keygen $name; done; cp key.pub allowed")
        self.write_config("")
        (home / "passwd").write_text(f"root:*:0:0::{home}:/bin/bash\nsshd:*:65534:65534::/run/sshd:/bin/false\n")
        self._start(["ssh-agent", "-D", "-a", str(home / "agent")], "agent.log", "SSH_AUTH_SOCK")

    def _start(self, argv: list[str], log: str, ready: str) -> subprocess.Popen[bytes]:
        with (self.home / log).open("wb") as file:
            process = self._stack.enter_context(subprocess.Popen(argv, cwd=self.home, stdout=file, stderr=file))
        self._stack.callback(process.kill)
        until_blocking(lambda: ready in (self.home / log).read_text(), f"{log} says {ready}")
        return process

    def start_sshd(self, *settings: str) -> None:
        home, libraries = self.home, next(UNPACKED_SSHD.glob("usr/lib/*-linux-gnu"))
        settings += (f"ListenAddress 127.0.0.1:{self.port}", f"HostKey {home}/host", "PidFile none", "StrictModes no")
        settings += ("AuthorizedKeysFile allowed", f"TrustedUserCAKeys {home}/ca.pub", "AcceptEnv LC_*")
        settings += ("AuthenticationMethods publickey", "LogLevel VERBOSE", "KexAlgorithms curve25519-sha256")
        sshd = [f"{UNPACKED_SSHD}/usr/sbin/sshd", "-De", "-f/dev/null", *(f"-o{self.fill(x)}" for x in settings)]
        argv = ["unshare", "-m", "sh", "-c", _IN_NAMESPACE, "-", "env", f"LD_LIBRARY_PATH={libraries}", *sshd]
        self.sshd = self._start(argv, "sshd.log", "Server listening")

    def fill(self, text: str) -> str:
        return text.replace("@/", f"{self.home}/").replace("PORT", str(self.port))

    def run_shell(self, script: str) -> None:
        helpers = (
            'keygen() { ssh-keygen -qt "${2:-ed25519}" -N "" -f "$1"; }; lock() { ssh-keygen -qpN sesame -f key; }'
        )
        argv = ["sh", "-ec", f"{helpers}\n{self.fill(script)}"]
        subprocess.run(argv, cwd=self.home, check=True, capture_output=True, timeout=WAIT_S)

    def write_config(self, text: str) -> None:
        """Write the ssh config.  Its last lines keep ssh away from the real ~/.ssh."""
        text += "\nHost *\nUserKnownHostsFile @/seen\nStrictHostKeyChecking accept-new\n"
        (self.home / "config").write_text(self.fill(text if "IdentityFile" in text else f"{text}IdentityFile none\n"))

    def count_connections(self) -> int:
        return (self.home / "sshd.log").read_text().count("Connection from")

    async def connect(self) -> SshHost:
        return await SshHost.connect("ams", "127.0.0.1", self.login)


@contextmanager
def make_ssh_bed(home: Path) -> Iterator[SshBed]:
    """Yield a bed whose sshd has not started yet."""
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        for name, file in (("TEST_SSH_CONFIG", "config"), ("SSH_AUTH_SOCK", "agent"), ("XDG_CACHE_HOME", "cache")):
            patch.setenv(name, str(home / file))
        patch.delenv("SSH_ASKPASS", raising=False)
        patch.setenv("LC_PAPER", "UTF-8")
        patch.setattr("flightmode.remote.ssh_master.can_prompt", lambda: False)
        stack.callback(close_masters)
        yield SshBed(home, stack)
