"""A login with sudo instead of root, and the errors if that does not work."""

import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from flightmode.errors import HostRefused, SudoRefused
from flightmode.remote.ssh import SshHost, SshLogin
from tests.integration.ssh_server import ssh_server


@asynccontextmanager
async def login(room: Path, user: str, first: str = ":", *, sudo: str = "exit 1") -> AsyncIterator[SshLogin]:
    """Yield the login to a host whose shell runs `first` before each command, and whose sudo is that script."""
    (room / "sudo").write_text(f"#!/bin/sh\n{sudo}\n")
    (room / "sudo").chmod(0o755)
    async with ssh_server(room / "key", lambda command: f"PATH={room}:$PATH; {first}; {command}") as port:
        yield SshLogin(user, port, room / "key", room / "known_hosts")


async def test_commands_run_under_sudo_with_their_input(tmp_path: Path) -> None:
    sudo = '[ "$1" = -n ] && shift && AS=root "$@"'
    async with login(tmp_path, "ubuntu", sudo=sudo) as there:
        host = await SshHost.connect("ams", "127.0.0.1", there)
        ran = await host.run('echo "$AS $(cat)"; exit 3', stdin=b"it's")
        await host.close()
    assert (ran.status, ran.out) == (3, "root it's\n")


@pytest.mark.parametrize(
    "said",
    ["sudo: a password is required", "sudo-rs: interactive authentication is required"],
)
async def test_a_sudo_that_wants_a_password_is_refused_at_once(tmp_path: Path, said: str) -> None:
    async with login(tmp_path, "ubuntu", sudo=f"echo {said} >&2; false") as there:
        with pytest.raises(SudoRefused, match=r"ubuntu ALL=\(ALL\) NOPASSWD: ALL") as caught:
            await SshHost.connect("ams", "127.0.0.1", there)
    assert said in caught.value.message
    assert caught.value.hint_text == f"ssh -i {there.key} -p {there.port} ubuntu@127.0.0.1"


@pytest.mark.slow
async def test_a_cloud_image_that_turns_root_away_names_its_user(tmp_path: Path) -> None:
    said = shlex.quote('Please login as the user "ubuntu" rather than the user "root".')
    async with login(tmp_path, "root", f"echo {said}; exit 142") as there:
        host = await SshHost.connect("ams", "127.0.0.1", there)
        with pytest.raises(HostRefused, match='ssh_user = "ubuntu"'):
            await host.run("true")
        await host.close()


@pytest.mark.slow
async def test_the_umask_of_a_hardened_login_does_not_reach_a_command(tmp_path: Path) -> None:
    async with login(tmp_path, "ubuntu", "umask 077", sudo='umask 027; shift; "$@"') as there:
        host = await SshHost.connect("ams", "127.0.0.1", there)
        ran = await host.run("umask")
        await host.close()
    assert ran.out == "0022\n"
