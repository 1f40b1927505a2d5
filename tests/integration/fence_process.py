"""Starts a real fence for a test, and ends it afterwards.

    async with FenceProcess() as fence:
        await fence.client.status()

Under root, the fence runs its programs as the user `postgres`.  Otherwise it keeps our user.
"""

import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

import psutil

from flightmode.errors import FenceUnreachable
from flightmode.fence.client import FenceClient
from tests.failure_logs import keep_logs
from tests.wait import WAIT_S, until

ROOT = Path(__file__).parents[2]


def binary() -> str:
    """Return the newest fence program: the one beside this Python, or one that cargo built."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    places = [Path(sys.executable).parent, target / "release", target / "debug"]
    found = [path / "flightmode-fence" for path in places if (path / "flightmode-fence").exists()]
    assert found, "flightmode-fence is not built: ./dev setup"
    return str(max(found, key=lambda path: path.stat().st_mtime))


def postgres_user() -> pwd.struct_passwd:
    """Return the user that Postgres runs as."""
    return pwd.getpwnam("postgres") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())


def boottime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def proc(pid: int, name: str) -> str:
    """Read one of a process's files in /proc."""
    return Path(f"/proc/{pid}/{name}").read_text()


@dataclass(frozen=True, slots=True)
class Program:
    """A program for the fence to start."""

    argv: tuple[str, ...]
    environment: tuple[tuple[str, str], ...]
    uid: int
    gid: int
    directory: Path
    log: Path


class FenceProcess:
    """A fence process, its temporary directory, and a client for it."""

    def __init__(
        self,
        *options: str,
        environment: Mapping[str, str] | None = None,
        through: tuple[str, ...] = (),
    ) -> None:
        """`through`: a command that replaces itself with the fence."""
        self.user = postgres_user()
        self.home = Path(tempfile.mkdtemp(prefix="fence-test-"))
        self._logs = ExitStack()
        self._logs.enter_context(keep_logs(self.home))
        self.home.chmod(0o755)
        self.work = self.home / "work"
        self.work.mkdir(mode=0o700)
        if os.geteuid() == 0:
            os.chown(self.work, self.user.pw_uid, self.user.pw_gid)
        self.socket = self.home / "fence.sock"
        self.client = FenceClient(self.socket, timeout_s=WAIT_S)
        self._options, self._through = options, through
        self._environment = {**os.environ, **(environment or {})}
        self._processes: list[subprocess.Popen[bytes]] = []

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    async def start(self) -> None:
        """Start the fence, and wait until it answers.  May be repeated after it has ended."""
        argv = [binary(), "--socket", str(self.socket), "--node", "ams", "--log-level", "debug"]
        if os.geteuid() == 0:
            argv += ["--postgres-uid", str(self.user.pw_uid)]
        self._spawn([*self._through, *argv, *self._options])
        await until(self._answers, "the fence answers")

    def _spawn(self, argv: list[str]) -> None:
        with (self.home / "fence.log").open("ab") as log:
            started = subprocess.Popen(argv, env=self._environment, stderr=log, stdin=subprocess.DEVNULL)
        self._processes.append(started)

    async def _answers(self) -> bool:
        assert self._processes[-1].poll() is None, self.words()
        try:
            return (await self.client.status()).reachable
        except FenceUnreachable:
            return False

    @property
    def pid(self) -> int:
        return self._processes[-1].pid

    def words(self) -> str:
        """Return the fence's log."""
        return (self.home / "fence.log").read_text()

    def signal(self, number: int) -> None:
        os.kill(self.pid, number)

    def kill_child(self, pid: int | None) -> None:
        """Send SIGKILL to one of the fence's children."""
        (child,) = [each for each in psutil.Process(self.pid).children() if each.pid == pid]
        child.kill()

    def wait(self) -> int:
        """Wait until the fence has ended, and return its exit status."""
        return self._processes[-1].wait(WAIT_S)

    def program(self, *argv: str) -> Program:
        """Wrap a command with the user, directory and log that this fence accepts."""
        environment = (("PATH", os.environ["PATH"]), ("LC_ALL", "C.UTF-8"))
        user, log = self.user, self.work / "postgres.log"
        return Program(argv, environment, user.pw_uid, user.pw_gid, self.work, log)

    def close(self) -> None:
        """Kill every fence that this object started, and all their descendants."""
        try:
            for process in self._processes:
                below = _below(process.pid)
                if process.poll() is None:
                    process.send_signal(signal.SIGCONT)
                    process.kill()
                    process.wait(WAIT_S)
                for child in below:
                    _kill(child)
        finally:
            self._logs.close()
            shutil.rmtree(self.home, ignore_errors=True)


def _below(pid: int) -> list[psutil.Process]:
    try:
        return psutil.Process(pid).children(recursive=True)
    except psutil.NoSuchProcess:
        return []


def _kill(process: psutil.Process) -> None:
    # psutil compares start times: it never kills a later process with the same pid.
    try:
        process.kill()
    except psutil.NoSuchProcess:
        return
