"""A link that breaks or changes never passes for a whole input, an answer, or the right machine."""

import errno
import os
import socket
from collections.abc import AsyncIterator
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest

from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable
from flightmode.remote import ssh_control
from flightmode.remote.known_hosts import list_known_hosts
from flightmode.remote.port import CHECKED_INPUT_BYTES
from flightmode.remote.ssh import SshHost, SshLogin
from flightmode.remote.ssh_session import SshSession
from tests.integration.ssh_server import ssh_server
from tests.unit.remote.ssh_setup import other_key

AMS, FRA = "127.0.0.1", "127.0.0.2"
_WITHOUT_ROOT = 'runuser() { shift 3; "$@"; }; whose='


@pytest.fixture
async def login(tmp_path: Path) -> AsyncIterator[SshLogin]:
    async with ssh_server(tmp_path / "key", lambda line: line.replace("whose=", _WITHOUT_ROOT), (AMS, FRA)) as port:
        yield SshLogin("root", port, tmp_path / "key", tmp_path / "known_hosts")


@pytest.mark.slow
async def test_half_an_input_has_no_effect(login: SshLogin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host, path, finish = await SshHost.connect("ams", AMS, login), tmp_path / "file", SshSession.finish
    content, owner = bytes(range(256)) + b"\n\n", f"{os.getuid()}:{os.getgid()}"
    await host.put(str(path), content, mode=0o600, owner=owner)
    monkeypatch.setattr(SshSession, "finish", lambda session, stdin: finish(session, stdin[:16]))
    assert (await host.run(f"cat > {path}", stdin=b"DELETE FROM hats WHERE id = 1")).status != 0
    with pytest.raises(HostRefused):
        await host.put(str(path), bytes(CHECKED_INPUT_BYTES + 1), mode=0o600, owner=owner)
    assert path.read_bytes() == content


@pytest.mark.slow
async def test_a_dead_link_gives_no_answer_and_is_not_reused(login: SshLogin, monkeypatch: pytest.MonkeyPatch) -> None:
    host, read_status = await SshHost.connect("ams", AMS, login), ssh_control.read_exit_status

    async def lose_link(reader: Any) -> int | None:
        status = await read_status(reader)
        host._master.close()
        return status

    monkeypatch.setattr(ssh_control, "read_exit_status", lose_link)
    with pytest.raises(HostUnreachable):
        await host.run("true")
    assert (await (await SshHost.connect("ams", AMS, login)).run("true")).status == 0


@pytest.mark.slow
async def test_a_link_serves_only_its_address_and_its_pin(login: SshLogin) -> None:
    await SshHost.connect("ams", AMS, login)
    await SshHost.connect("fra", FRA, login)
    assert list_known_hosts(login.known_hosts) == [AMS, FRA]
    login.known_hosts.write_text(f"{AMS} ssh-ed25519 {other_key()}\n")
    with pytest.raises(HostKeyChanged):
        await SshHost.connect("ams", AMS, login)


async def test_a_full_control_socket_of_a_mac_is_no_lost_link(login: SshLogin, monkeypatch: pytest.MonkeyPatch) -> None:
    send, is_full = socket.send_fds, cycle((True, False))

    def send_like_a_mac(*arguments: Any) -> int:
        if next(is_full):
            raise OSError(errno.EMSGSIZE, "Message too long")
        return send(*arguments)

    monkeypatch.setattr(socket, "send_fds", send_like_a_mac)
    assert (await (await SshHost.connect("ams", AMS, login)).run("echo in")).out == "in\n"
