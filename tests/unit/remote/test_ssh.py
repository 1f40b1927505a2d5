"""Tests ssh connections, and the errors for an unreachable host or an unusable private key."""

import asyncio
import os
import socket
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import asyncssh
import pytest

from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable, KeyUnusable, ProgramMissing
from flightmode.remote.ssh import SshHost, SshLogin
from tests.integration.ssh_server import listen_for_ssh
from tests.unit.remote.ssh_setup import other_key


def login(tmp_path: Path, key: Path | None, user: str = "root", port: int = 22) -> SshLogin:
    return SshLogin(user, port, key, tmp_path / "known_hosts")


async def refused(login: SshLogin) -> KeyUnusable:
    """Return the error about this login's key, and check that no connection was made."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setblocking(False)
        port = listening.getsockname()[1]
        with pytest.raises(KeyUnusable) as caught:
            await SshHost.connect("ams", "127.0.0.1", replace(login, port=port))
        with pytest.raises(BlockingIOError):
            listening.accept()[0].close()
    return caught.value


async def test_a_garbled_key_is_said_before_a_host_is_asked(tmp_path: Path) -> None:
    key = tmp_path / "it's a key"
    key.write_text("-----BEGIN OPENSSH PRIVATE KEY-----\nnonsense\n")
    failure = await refused(login(tmp_path, key))
    assert "can't be used as a private key" in failure.message
    assert failure.exit_status == 78


async def test_a_key_that_is_not_there_is_said(tmp_path: Path) -> None:
    failure = await refused(login(tmp_path, tmp_path / "none"))
    assert "No such file or directory" in failure.message


async def test_the_hint_is_what_a_person_would_type(tmp_path: Path) -> None:
    with socket.socket() as taken:
        # Bound and not listening: nobody answers there.
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        with pytest.raises(HostUnreachable) as caught:
            await SshHost.connect("ams", "127.0.0.1", login(tmp_path, None, "admin", port))
    assert caught.value.hint_text == f"ssh -p {port} admin@127.0.0.1"


@pytest.mark.slow
async def test_who_ends_without_reading_its_input_has_ended_well(tmp_path: Path) -> None:
    """A command may exit before its input is sent.  That must not count as a broken connection."""

    async def ends_at_once(process: asyncssh.SSHServerProcess[str]) -> None:
        process.stdout.write("done")
        process.exit(3)

    class Door(asyncssh.SSHServer):
        def begin_auth(self, username: str) -> bool:
            return False

    key = tmp_path / "key"
    asyncssh.generate_private_key("ssh-ed25519").write_private_key(key)
    async with listen_for_ssh(
        "127.0.0.1",
        0,
        server_factory=Door,
        server_host_keys=[key],
        process_factory=ends_at_once,
    ) as server:
        there = login(tmp_path, key, port=server.get_port())
        host = await SshHost.connect("ams", "127.0.0.1", there)
        try:
            for stdin in (None, b"unread", b"unread" * 100_000):
                ran = await host.run("true", stdin=stdin)
                assert (ran.status, ran.out) == (3, "done")
        finally:
            await host.close()


class CountingServer(asyncssh.SSHServer):
    """An ssh server that counts connections.

    With `opens`, it needs no authentication.
    """

    came: ClassVar[list[str]] = []

    def __init__(self, name: str, opens: bool = True) -> None:
        self._name, self._opens = name, opens

    def connection_made(self, conn: asyncssh.SSHServerConnection) -> None:
        self.came.append(self._name)

    def begin_auth(self, username: str) -> bool:
        return not self._opens


@pytest.fixture
def key(tmp_path: Path) -> Path:
    """A new private key."""
    CountingServer.came.clear()
    asyncssh.generate_private_key("ssh-ed25519").write_private_key(tmp_path / "key")
    (tmp_path / "key").chmod(0o600)
    return tmp_path / "key"


@pytest.mark.slow
async def test_a_first_contact_is_one_connection_and_pins_the_key(tmp_path: Path, key: Path) -> None:
    """sshd counts connections that end without a login, and then blocks their source."""

    def server(opens: bool) -> Any:
        door = partial(CountingServer, "ams", opens)
        return listen_for_ssh(
            "127.0.0.1", 0, server_factory=door, server_host_keys=[key], process_factory=lambda each: each.exit(0)
        )

    async with server(True) as first:
        there = login(tmp_path, key, port=first.get_port())
        for _ in range(2):
            await (await SshHost.connect("ams", "127.0.0.1", there)).close()
    assert CountingServer.came == ["ams"]
    (line,) = there.known_hosts.read_text().splitlines()
    assert line.startswith(f"[127.0.0.1]:{there.port} ssh-ed25519 ")
    there.known_hosts.write_text(line.replace(line.split()[2], other_key()) + "\n")
    async with server(True) as again:
        before = there.known_hosts.read_text()
        # A new port is no first contact.
        with pytest.raises(HostKeyChanged) as caught:
            await SshHost.connect("ams", "127.0.0.1", login(tmp_path, key, port=again.get_port()))
    assert f"-R '[127.0.0.1]:{there.port}'" in caught.value.hint_text
    assert there.known_hosts.read_text() == before
    there.known_hosts.unlink()
    async with server(False) as closed:
        with pytest.raises(HostRefused):
            await SshHost.connect("ams", "127.0.0.1", login(tmp_path, key, port=closed.get_port()))
    assert there.known_hosts.exists(), "it has proven its key"


async def test_a_door_that_closes_at_once_may_be_a_penalty(tmp_path: Path, key: Path) -> None:
    async def shuts(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        CountingServer.came.append("door")
        writer.write(b"Not allowed at this time\r\n")
        writer.close()

    async with await asyncio.start_server(shuts, "127.0.0.1", 0) as server:
        there = login(tmp_path, key, port=server.sockets[0].getsockname()[1])
        with pytest.raises(HostUnreachable, match=r"its sshd .*PerSourcePenalties"):
            await SshHost.connect("ams", "127.0.0.1", there)
        for _ in range(6):
            with pytest.raises(HostUnreachable):
                await SshHost.connect("ams", "127.0.0.1", there)
    assert CountingServer.came == ["door"], "quick retries leave the host alone"


async def test_a_missing_ssh_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ProgramMissing, match="OpenSSH"):
        await SshHost.connect("ams", "127.0.0.1", login(tmp_path, None, port=0))


@pytest.mark.slow
def test_ciphers_that_asyncssh_loads_are_no_warnings_to_users(tmp_path: Path) -> None:
    """A fake asyncssh warns, as some real releases do with a newer `cryptography`."""
    (tmp_path / "asyncssh.py").write_text(
        "import warnings\n"
        "from cryptography.utils import CryptographyDeprecationWarning\n"
        "warnings.warn('TripleDES has moved', CryptographyDeprecationWarning)\n"
        "def __getattr__(name): return object\n"
    )
    path = os.pathsep.join((str(tmp_path), *sys.path))
    done = subprocess.run(
        [sys.executable, "-c", "import flightmode.backups.pgbackrest.sftp, asyncssh; print(asyncssh.__file__)"],
        env={"PYTHONPATH": path},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.startswith(str(tmp_path))
    assert done.stderr == ""
