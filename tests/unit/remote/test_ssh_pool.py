"""The life of a shared connection to a real sshd: sessions, losses, signals and terminals."""

import asyncio
import os
import select
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable
from flightmode.remote import ssh_pool
from flightmode.remote.known_hosts import forget_host_key
from tests.integration.real_sshd import SshBed, needs_sshd
from tests.wait import WAIT_S, until, until_blocking

pytestmark = [pytest.mark.slow, needs_sshd]


def test_all_loops_and_commands_share_one_connection_despite_max_sessions(bed: SshBed) -> None:
    async def echo(number: int) -> int:
        return int((await (await bed.connect()).run(f"echo {number}")).out)

    async def echo_all() -> list[int]:
        return await asyncio.gather(*map(echo, range(12)))

    bed.start_sshd("MaxSessions 1")
    assert asyncio.run(echo_all()) == asyncio.run(echo_all()) == [*range(12)]
    assert bed.count_connections() == 1


async def test_status_255_and_a_signal_are_answers_and_a_lost_link_is_none(bed: SshBed) -> None:
    bed.start_sshd()
    host = await bed.connect()
    assert (await host.run("exit 255", stdin=bytes(5_000_000))).status == 255
    assert "killed by a signal" in (await host.run("kill -KILL 0")).err
    with pytest.raises(HostUnreachable, match="no answer in time"):
        await host.run("while echo; do sleep 0.1; done", within_s=0.3)
    # Since OpenSSH 9.8, a child of the listener's child holds the link.
    shell = await host.start_command("echo $PPID")
    link = int((await shell.finish())[0])
    await host.close()
    # The status arrives, but the output is not complete yet.
    for command in (f"(sleep 0.5; kill -KILL {link}; echo more) & exit 0", "true"):
        with pytest.raises(HostUnreachable, match="FM801: ams: lost the SSH connection"):
            await host.run(command)
    assert bed.count_connections() == 1
    assert (await (await bed.connect()).run("true")).status == 0


async def test_a_file_arrives_whole_or_not_at_all(bed: SshBed, monkeypatch: pytest.MonkeyPatch) -> None:
    bed.start_sshd()
    host, content, path = await bed.connect(), os.urandom(5_000_000), bed.home / "a file"
    await host.put(str(path), content, mode=0o640, owner="root:root")
    run = host.run
    monkeypatch.setattr(host, "run", lambda command, stdin: run(command, stdin=stdin[:3]))
    with pytest.raises(HostRefused):
        await host.put(str(path), b"cut short", mode=0o640, owner="root:root")
    assert path.read_bytes() == content


async def test_commands_that_hang_do_not_use_up_the_next_connect(bed: SshBed) -> None:
    bed.start_sshd("MaxSessions 1")
    host = await bed.connect()
    hung = await host.start_command("echo $$; exec sleep 600")
    pid = int(await hung.stdout.readline())
    try:
        await host.close()
        assert (await (await bed.connect()).run("true")).status == 0
    finally:
        os.kill(pid, signal.SIGKILL)


async def test_a_silent_link_with_an_open_session_is_replaced(bed: SshBed) -> None:
    bed.start_sshd()
    host = await bed.connect()
    link = int(await (await host.start_command("echo $PPID; exec cat")).stdout.readline())
    os.kill(link, signal.SIGSTOP)
    try:
        assert (await (await bed.connect()).run("true")).status == 0
    finally:
        os.kill(link, signal.SIGKILL)
        await host.close()


async def test_a_forwarded_port_ends_with_its_block(bed: SshBed) -> None:
    bed.start_sshd()
    async with (await bed.connect()).forward_port("127.0.0.1", bed.port) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert (await reader.readline()).startswith(b"SSH-2.0")
        writer.close()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", port)


async def test_only_our_pin_counts_whatever_its_type(bed: SshBed) -> None:
    bed.run_shell('keygen rsa rsa; echo "* $(cat host.pub)" > seen')
    bed.write_config(
        "StrictHostKeyChecking no\nNoHostAuthenticationForLocalhost yes\nHostKeyAlgorithms ssh-ed25519,rsa-sha2-512\n"
        "GlobalKnownHostsFile @/seen\nKnownHostsCommand /bin/cat @/seen"
    )
    bed.start_sshd("HostKey @/rsa")
    pins = bed.login.known_hosts
    pins.write_text(f"[127.0.0.1]:{bed.port} {(bed.home / 'rsa.pub').read_text()}")
    await bed.connect()
    pins.write_text(f"[127.0.0.1]:{bed.port} {(bed.home / 'ca.pub').read_text()}")
    with pytest.raises(HostKeyChanged):
        await bed.connect()
    assert forget_host_key(pins, "127.0.0.1")
    await bed.connect()


async def test_a_command_waits_for_the_end_of_a_ban_that_earlier_ones_caused(
    bed: SshBed, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def end_ban(wait_s: float) -> None:
        assert wait_s > 30
        bed.start_sshd()

    bed.start_sshd()
    for _ in range(5):
        await bed.connect()
        ssh_pool.close_masters()
    bed.sshd.kill()
    await until(bed.sshd.poll, "the port is closed")
    monkeypatch.setattr(ssh_pool, "asyncio", SimpleNamespace(sleep=end_ban))
    assert (await (await bed.connect()).run("true")).status == 0


_OPERATOR = """
import asyncio, dataclasses, sys, time
from pathlib import PosixPath
from flightmode.remote.ssh import SshHost, SshLogin
from flightmode.remote.terminal import run_on_terminal
async def connect():
    logins = [dataclasses.replace({login!r}, alias=each) for each in (None, "127.0.0.1")]
    return await asyncio.gather(*(SshHost.connect("ams", "127.0.0.1", each) for each in logins))
host, _ = asyncio.run(connect())
"""


@contextmanager
def start_operator(bed: SshBed, script: str) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Run Python on a terminal of its own, after two logins at once."""
    keys, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (30, 100))
    argv = ["setsid", "--ctty", sys.executable, "-c", _OPERATOR.format(login=bed.login) + script]
    with subprocess.Popen(argv, stdin=terminal, stdout=terminal, stderr=terminal) as operator:
        try:
            yield operator, keys
        finally:
            operator.kill()
            os.close(keys)
            os.close(terminal)


def read_until(keys: int, wanted: bytes) -> bytes:
    shown = b""
    while wanted not in shown:
        assert select.select([keys], [], [], WAIT_S)[0], shown
        shown += os.read(keys, 1)
    return shown


def test_one_passphrase_serves_all_hosts_and_a_terminal_works(bed: SshBed) -> None:
    bed.run_shell("lock")
    bed.start_sshd()
    command = "trap 'exit 7' INT; read x; echo got $x; while :; do stty size; sleep 0.1; done"
    script = f"sys.exit(asyncio.run(run_on_terminal(host, {'echo in; ' + command!r})))"
    with start_operator(bed, script) as (operator, keys):
        for answer in (b"wrong\n", b"sesame\n"):
            assert read_until(keys, b"key': ").strip().startswith(b"Enter passphrase")
            os.write(keys, answer)
        assert read_until(keys, b"in\r").strip() == b"in"
        until_blocking(lambda: not termios.tcgetattr(keys)[3] & termios.ISIG, "the terminal is raw")
        os.write(keys, b"~.\r")
        read_until(keys, b"got ~.\r\n30 100")
        termios.tcsetwinsize(keys, (40, 120))
        read_until(keys, b"40 120")
        os.write(keys, b"\x03")
        assert operator.wait(WAIT_S) == 7
        assert termios.tcgetattr(keys)[3] & termios.ECHO


def test_the_connection_survives_ctrl_c_and_ends_after_sigkill(bed: SshBed) -> None:
    bed.start_sshd()
    script = """
try: print(host._master.socket); time.sleep(600)
except KeyboardInterrupt: print(asyncio.run(host.run("echo cleaned | tr c C")).out)
time.sleep(600)"""
    with start_operator(bed, script) as (_, keys):
        path = Path(read_until(keys, b"\n").decode().strip())
        assert path.parent.stat().st_mode & 0o777 == 0o700
        os.write(keys, b"\x03")
        read_until(keys, b"Cleaned")
    until_blocking(lambda: not path.parent.exists(), "the directory is gone")
    # Without a terminal, no hang-up helps.
    script = _OPERATOR.format(login=bed.login) + "import os; os.kill(os.getpid(), 9)"
    assert subprocess.call([sys.executable, "-c", script], start_new_session=True) == -signal.SIGKILL
    until_blocking(lambda: not psutil.Process(bed.sshd.pid).children(), "the connections have ended")


@pytest.mark.parametrize("is_whole", [True, False])
def test_a_piped_command_sees_only_the_true_end_of_its_input(bed: SshBed, is_whole: bool) -> None:
    bed.start_sshd()
    command = 'read -r _; echo $$; read -r statement; echo "$statement" > ran'
    script = _OPERATOR.format(login=bed.login) + f"sys.exit(asyncio.run(run_on_terminal(host, {command!r})))"
    with subprocess.Popen([sys.executable, "-c", script], 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as operator:
        assert operator.stdin is not None
        assert operator.stdout is not None
        operator.stdin.write(b"SELECT 1;\nDELETE FROM hats")
        pid = int(operator.stdout.readline())
        (operator.stdin.close if is_whole else operator.kill)()
        assert operator.wait(WAIT_S) == (0 if is_whole else -signal.SIGKILL)
    until_blocking(lambda: not os.path.exists(f"/proc/{pid}/cwd"), "the command has ended")
    assert [each.read_text() for each in bed.home.glob("ran")] == ["DELETE FROM hats\n"] * is_whole


def test_ctrl_c_reaches_a_command_without_a_terminal(bed: SshBed) -> None:
    bed.start_sshd()
    command = "trap 'exit 3' INT; echo waiting; cat"
    script = f"import os; os.dup2(os.pipe()[0], 0); sys.exit(asyncio.run(run_on_terminal(host, {command!r})))"
    with start_operator(bed, script) as (operator, keys):
        assert read_until(keys, b"\n") == b"waiting\r\n"
        os.write(keys, b"\x03")
        assert operator.wait(WAIT_S) == 3


@pytest.mark.parametrize("piping", ["", "import os; os.dup2(os.pipe()[0], 0); "], ids=["terminal", "pipe"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL, signal.SIGTERM])
def test_a_signal_gives_the_exit_status_of_a_shell(bed: SshBed, piping: str, number: int) -> None:
    bed.start_sshd()
    script = f"{piping}print(asyncio.run(run_on_terminal(host, 'printf said: >&2; kill -{number} $$')))"
    with start_operator(bed, script) as (_, keys):
        assert read_until(keys, b"\n") == b"said:%d\r\n" % (128 + number)


def test_a_command_on_a_terminal_ends_with_its_link(bed: SshBed) -> None:
    bed.start_sshd()
    with start_operator(bed, "asyncio.run(run_on_terminal(host, 'echo $$; exec sleep 600'))") as (_, keys):
        pid = int(read_until(keys, b"\n"))
    until_blocking(lambda: not os.path.exists(f"/proc/{pid}/cwd"), "the command has ended")


def test_an_output_that_another_program_left_non_blocking_gets_everything(bed: SshBed) -> None:
    bed.start_sshd()
    script = _OPERATOR.format(login=bed.login) + "import os; os.set_blocking(1, False)\n"
    script += "sys.exit(asyncio.run(run_on_terminal(host, 'head -c 300000 /dev/zero')))"
    argv = [sys.executable, "-c", script]
    with subprocess.Popen(argv, 0, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as operator:
        output = operator.stdout
        assert output is not None
        assert sum(1 for _ in iter(lambda: output.read(1), b"")) == 300000
        assert operator.wait(WAIT_S) == 0
