"""A forked module is like `python -m MODULE LINK`.  Each case forks a Python of its own, which has no threads."""

import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

CHILD = """
import socket, sys
with socket.socket(fileno=int(sys.argv[1])) as link, open("/proc/self/cmdline", "rb") as words:
    link.sendall(words.read())
    if link.recv(1) == b"!":
        raise RuntimeError("as ordered")
"""
PARENT = """
import asyncio, os, signal, sys, threading
from flightmode.daemon.forked_module import fork_module
def fork():
    child = fork_module("child")
    child.link.setblocking(True)
    return child
"""


def run_parent(directory: Path, script: str) -> subprocess.CompletedProcess[str]:
    (directory / "child.py").write_text(CHILD)
    argv = [sys.executable, "-c", f"{PARENT}sys.path.append({str(directory)!r})\n{textwrap.dedent(script)}"]
    return subprocess.run(argv, capture_output=True, text=True, check=True, timeout=60)


def test_it_has_the_command_line_of_its_module(tmp_path: Path) -> None:
    script = """
        child = fork()
        child.begin()
        print(*child.link.recv(65536).decode().split("\\0")[:3])
        child.link.close()
        print(asyncio.run(child.wait()))
    """
    assert run_parent(tmp_path, script).stdout == f"{sys.executable} -m child\n0\n"


def test_its_error_is_printed_and_never_reaches_the_parent_s_code(tmp_path: Path) -> None:
    script = """
        try:
            child = fork()
        finally:
            print("once", flush=True)
        child.begin()
        child.link.sendall(b"!")
        print(asyncio.run(child.wait()))
    """
    ran = run_parent(tmp_path, script)
    assert ran.stdout == "once\n1\n"
    assert ran.stderr.endswith("RuntimeError: as ordered\n")


@pytest.mark.parametrize(
    ("end", "status"),
    [("child.link.close()", 0), ("os.kill(child.pid, signal.SIGSTOP); child.kill()", -9)],
)
def test_one_that_has_not_begun_can_be_ended(tmp_path: Path, end: str, status: int) -> None:
    ran = run_parent(tmp_path, f"child = fork(); {end}; print(asyncio.run(child.wait())); child.kill()")
    assert (ran.stdout, ran.stderr) == (f"{status}\n", "")


def test_telling_a_dead_one_to_begin_is_no_error(tmp_path: Path) -> None:
    script = "child = fork(); child.kill(); asyncio.run(child.wait()); child.begin(); print(child.returncode)"
    assert run_parent(tmp_path, script).stdout == "-9\n"


@pytest.mark.parametrize(
    ("before", "module"),
    [
        ("import _thread; _thread.start_new_thread(threading.Event().wait, ())", "'child'"),
        ("del os.pidfd_open", "'child'"),
        ("", "'longer than the command line' * 100"),
    ],
)
def test_there_is_no_fork_where_it_could_do_harm(tmp_path: Path, before: str, module: str) -> None:
    assert run_parent(tmp_path, f"{before}\nprint(fork_module({module}))").stdout == "None\n"
