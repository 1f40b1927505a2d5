"""Creates, clones, promotes and stops PostgreSQL servers for a bench, on loopback.

They only serve to measure what runs in front of them, so they neither flush nor log much.
"""

import atexit
import os
import pwd
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import psycopg
from psycopg.conninfo import make_conninfo

from bench.harness.ports import free_port
from bench.harness.scratch import scratch_dir
from flightmode.demo.lab.kill_processes import remove_dir_and_shm
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library

BIN = Path("/usr/lib/postgresql/15/bin")
HOST = "127.0.0.1"
SETTINGS = """
listen_addresses = '127.0.0.1'
max_connections = 200
shared_buffers = '128MB'
fsync = off
full_page_writes = off
max_wal_size = '4GB'
autovacuum = off
wal_keep_size = '64MB'
hot_standby = on
log_min_messages = warning
synchronous_commit = local
# The shared memory of a killed server is then removed with its directory.
dynamic_shared_memory_type = mmap
"""
HBA = """
local all all trust
host all all 127.0.0.1/32 {method}
host replication all 127.0.0.1/32 trust
"""


def eventually(what: str, happens: Callable[[], bool], within_s: float = 30.0) -> None:
    """Poll until `happens` returns true.  Raises TimeoutError."""
    until = time.monotonic() + within_s
    while not happens():
        if time.monotonic() > until:
            raise TimeoutError(f"{what}: not within {within_s:g} s")
        time.sleep(0.01)


def server_user() -> str | None:
    """Return the servers' user: `postgres` if we are root, or None for our own user."""
    return "postgres" if os.geteuid() == 0 else None


@contextmanager
def room(prefix: str) -> Iterator[Path]:
    """Make a temporary directory that the servers' user may write to."""
    base = scratch_dir(prefix)
    give(base)
    try:
        yield base
    finally:
        remove_dir_and_shm(base)


def give(path: Path) -> None:
    if (user := server_user()) is not None:
        entry = pwd.getpwnam(user)
        os.chown(path, entry.pw_uid, entry.pw_gid)


def _run(program: Path, *args: str | Path) -> None:
    argv = [program, *args]
    subprocess.run(argv, check=True, capture_output=True, user=server_user(), cwd="/tmp")


@cache
def _template(bin_dir: Path) -> Path:
    """Run `initdb` once in this process: a copy of its result takes a tenth of the time."""
    base = scratch_dir("fm-template-")
    atexit.register(shutil.rmtree, base)
    give(base)
    _run(bin_dir / "initdb", "-D", base / "data", "-U", "postgres", "-A", "trust", "--no-sync")
    return base / "data"


@cache
def _programs_with_library(bin_dir: Path, flags: tuple[str, ...]) -> Path:
    return bin_dir_with_library(bin_dir, flags)


@cache
def _sanitizer_libraries() -> str:
    """Return AddressSanitizer, and an empty library that starts it before all others.

    Debian's server hangs at its start if one of its own libraries comes first.
    """
    base = scratch_dir("fm-sanitizer-")
    atexit.register(shutil.rmtree, base)
    give(base)
    build = ["gcc", "-shared", "-fPIC", "-fsanitize=address", "-Wl,-z,initfirst", "-x", "c", os.devnull]
    subprocess.run([*build, "-o", base / "first.so"], check=True)
    runtime = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    return f"{runtime} {base}/first.so"


def _server_environment(flags: Sequence[str]) -> dict[str, str]:
    """AddressSanitizer must be in a process from its start.  PostgreSQL frees nothing at its exit."""
    if not any(flag.startswith("-fsanitize=") and "address" in flag for flag in flags):
        return dict(os.environ)
    return {"ASAN_OPTIONS": "detect_leaks=0:abort_on_error=1", **os.environ, "LD_PRELOAD": _sanitizer_libraries()}


class Server:
    """One PostgreSQL, in `base`/`name`.

    It has the proxy's library, built from this checkout, unless `library` is false at its start.
    The compiler also gets `library_flags`, and those in the variable FLIGHTMODE_LIBRARY_FLAGS.
    """

    def __init__(
        self,
        base: Path,
        name: str,
        *,
        settings: str = "",
        method: str = "trust",
        bin_dir: Path = BIN,
        library: bool = True,
        library_flags: Sequence[str] = (),
    ) -> None:
        self.library = library
        self._flags = (*shlex.split(os.environ.get("FLIGHTMODE_LIBRARY_FLAGS", "")), *library_flags)
        self._bin_dir = bin_dir
        self.name = name
        self.port = free_port()
        self.data = base / name
        self.log = base / f"{name}.log"
        self._settings = SETTINGS + settings + f"unix_socket_directories = '{base}'\n"
        self._method = method
        self._process: subprocess.Popen[bytes] | None = None

    def create(self) -> None:
        """Create an empty data directory."""
        subprocess.run(["cp", "-a", _template(self._bin_dir), self.data], check=True)
        with (self.data / "postgresql.conf").open("a") as conf:
            conf.write(self._settings)
        (self.data / "pg_hba.conf").write_text(HBA.format(method=self._method))

    def copy(self, other: Server, *, wal: str = "stream") -> None:
        """Replace the data directory with a copy of `other`, as its standby."""
        shutil.rmtree(self.data, ignore_errors=True)
        source = f"host={HOST} port={other.port} user=postgres"
        _run(
            self._bin_dir / "pg_basebackup",
            "-D",
            self.data,
            "-d",
            source,
            "-R",
            "-c",
            "fast",
            "--no-sync",
            "--no-manifest",
            "--no-estimate-size",
            f"--wal-method={wal}",
        )

    def start(self) -> None:
        """Start it and wait until it answers."""
        bin_dir = _programs_with_library(self._bin_dir, self._flags) if self.library else self._bin_dir
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [bin_dir / "postgres", "-D", self.data, "-c", f"port={self.port}"],
                env=_server_environment(self._flags),
                stdout=log,
                stderr=log,
                user=server_user(),
                cwd="/tmp",
                start_new_session=True,
            )
        eventually(f"{self.name} answers", self._answers)

    def _answers(self) -> bool:
        assert self._process is not None
        if self._process.poll() is not None:
            raise RuntimeError(f"{self.name} ended: {self.log.read_text()[-500:]}")
        # Read what `pg_ctl --wait` reads. Each refused connection would cost the server a fork.
        try:
            lines = (self.data / "postmaster.pid").read_text().splitlines()
        except FileNotFoundError:
            return False
        return lines[:1] == [str(self._process.pid)] and lines[-1].strip() == "ready"

    def connect(self, **options: str) -> psycopg.Connection[tuple[object, ...]]:
        conninfo = make_conninfo(**self.address(**options))
        return psycopg.connect(conninfo, autocommit=True, connect_timeout=10)

    def address(self, **options: str) -> dict[str, str]:
        default = {"host": HOST, "port": str(self.port), "user": "postgres", "dbname": "postgres"}
        return default | {"sslmode": "disable"} | options

    def sql(self, *statements: str) -> None:
        with self.connect() as connection:
            for statement in statements:
                connection.execute(statement.encode())

    def promote(self) -> None:
        """Request the promotion, without waiting until the server accepts writes."""
        _run(self._bin_dir / "pg_ctl", "promote", "-D", self.data, "--no-wait")

    @property
    def in_recovery(self) -> bool:
        with self.connect() as connection:
            row = connection.execute("SELECT pg_is_in_recovery()").fetchone()
        return row is None or bool(row[0])

    def stop(self, *, immediate: bool = False) -> None:
        """Do a fast shutdown, as a switchover does: sessions end, and the standby gets all WAL.

        `immediate`: do an immediate shutdown, as the fence does.
        """
        self._end(signal.SIGQUIT if immediate else signal.SIGINT)

    def kill(self) -> None:
        """Kill the postmaster and all its children at once, as a power failure would."""
        self._end(signal.SIGKILL)

    def _end(self, how: signal.Signals) -> None:
        if self._process is None:
            return
        if how is signal.SIGKILL:
            self._kill_all(self._process.pid)
        else:
            self._process.send_signal(how)
        self._process.wait(timeout=30)
        self._process = None

    def _kill_all(self, postmaster: int) -> None:
        """Kill the children while the postmaster can't react, and wait until they have exited."""
        _signal(postmaster, signal.SIGSTOP)
        # Until it has stopped, it may fork a child that the list would miss.
        os.waitid(os.P_PID, postmaster, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        children = _children(postmaster)
        for pid in (*children, postmaster):
            _signal(pid, signal.SIGKILL)
        eventually(f"{self.name} is gone", lambda: all(_is_over(pid) for pid in children))


def _children(pid: int) -> Sequence[int]:
    listed = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [int(child) for child in listed]


def _is_over(pid: int) -> bool:
    """Whether the process has exited. A zombie has."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True
    return stat.rpartition(")")[2].split()[0] in ("Z", "X")


def _signal(pid: int, how: signal.Signals) -> None:
    try:
        os.kill(pid, how)
    except ProcessLookupError:
        return  # It has already exited.
