"""Asks `postgres -C` whether the server would start with given settings on this machine.

`-C` reads the configuration as a start does.  For a runtime-computed setting it also loads the
libraries and computes the memory size (postmaster.c).
It needs only the control file, and starts nothing.

This file may import only the standard library, because `provision` also runs it on hosts that have
another version of Flightmode.
"""

import mmap
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypedDict

WITHIN_S = 10.0
HEARD = ("-c", "lc_messages=C", "-c", "log_min_messages=warning")
"""Makes PostgreSQL report errors in English, whatever the file sets."""
_SAID = re.compile(r"^(?:.*?(?:LOG|ERROR|FATAL):  |postgres: )(.*)$", re.MULTILINE)
_NO_NEWS = ("skipping missing configuration file", "configuration file ")
_WHERE = re.compile(r' in file "[^"]*" line \d+$')
AUTO = "postgresql.auto.conf"
_LIBRARIES = ("shared_preload_libraries", "session_preload_libraries", "local_preload_libraries")
_PAGES = "shared_memory_size_in_huge_pages"
_RECKONS = 15
"""The first version that computes the memory size without starting."""
_RAISES_WAL_LEVEL = 19
"""The first version in which a logical slot raises the level `replica` by itself."""
_SLOT_NAME, _SLOT_DATABASE = slice(16, 80), slice(80, 84)
"""In `pg_replslot/*/state` (slot.c, ReplicationSlotOnDisk); a physical slot has no database."""


class Question(TypedDict):
    """A postgresql.conf to check, and the server that it is for."""

    program: str
    data_dir: str
    conf: str
    least: Mapping[str, int]
    """The minimum values that Flightmode needs."""


class Refused(Exception):
    """PostgreSQL rejected the configuration.  `said` has its messages."""

    def __init__(self, said: Sequence[str]) -> None:
        super().__init__("; ".join(said))
        self.said = said


class Silent(Exception):
    """PostgreSQL timed out or exited without a message, so the result is unknown."""


def complaints(
    asked: Question,
    *,
    user: tuple[int, int] | None = None,
    under: Path | None = None,
    text_only: bool = False,
    altered: bool = True,
    confine: Callable[[], None] | None = None,
    path_type: type[Path] = Path,
) -> list[str]:
    """Return the errors, each with its setting's name.  Empty means that the server would start.

    `user` runs PostgreSQL if this process is root.  `under` is a directory for a few temporary
    files.  `text_only`: only parse the file, since these settings have worked here.  `altered`:
    include the ALTER SYSTEM settings.  `confine` runs in each child before PostgreSQL does.

    Raises Silent, OSError.
    """
    with tempfile.TemporaryDirectory(prefix="judged.", dir=under) as room:
        trial = _Trial(asked, path_type(room), user, confine, path_type)
        auto = path_type(asked["data_dir"]) / AUTO
        if altered and auto.exists():
            trial.lay(AUTO, auto.read_bytes())
        try:
            return trial.complaints(text_only=text_only)
        except Refused as refused:
            return list(refused.said)


class _Trial:
    """The dry run of one configuration on this machine."""

    def __init__(
        self,
        asked: Question,
        room: Path,
        user: tuple[int, int] | None,
        confine: Callable[[], None] | None,
        path_type: type[Path],
    ) -> None:
        self._asked, self._room, self._user, self._confine = asked, room, user, confine
        self._data = path_type(asked["data_dir"])

    def complaints(self, *, text_only: bool) -> list[str]:
        self.lay("postgresql.conf", self._asked["conf"].encode())
        self._own(self._room)
        # Reading any setting first finds unknown names and invalid values.
        self._value("port")
        if text_only:
            return []
        found = [*self._too_small(), *self._slots()]
        if found or not self._has_control_file():
            return found
        return [each for name in _LIBRARIES for each in self._libraries(name)] or self._memory()

    def lay(self, name: str, content: bytes) -> None:
        path = self._room / name
        path.write_bytes(content)
        path.chmod(0o600)
        self._own(path)

    def _own(self, path: Path) -> None:
        if self._user is not None:
            os.chown(path, *self._user)

    def _value(self, name: str, *more: str) -> str:
        """Return the value that the setting would have.  Raises Refused, Silent."""
        argv = [self._asked["program"], "-C", name, "-D", str(self._room), *HEARD, *more]
        uid, gid = self._user or (None, None)
        try:
            done = subprocess.run(
                argv,
                env={"LC_ALL": "C", "PATH": os.defpath},
                cwd=self._room,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=WITHIN_S,
                user=uid,
                group=gid,
                extra_groups=None if uid is None else [],
                preexec_fn=self._confine,
            )
        except subprocess.TimeoutExpired:
            raise Silent(f"PostgreSQL did not check its settings within {WITHIN_S:g} s") from None
        if done.returncode != 0:
            said = told(done.stderr)
            if not said:
                raise Silent(f"postgres exited with {done.returncode} and gave no reason")
            raise Refused(said)
        return done.stdout.strip()

    def _has_control_file(self) -> bool:
        """Copy the control file, if there is one.

        Without it, the other checks wait for the first start.
        """
        (self._room / "global").mkdir(mode=0o700)
        self._own(self._room / "global")
        try:
            for name in ("PG_VERSION", "global/pg_control"):
                self.lay(name, (self._data / name).read_bytes())
        except FileNotFoundError:
            return False
        return True

    def _too_small(self) -> list[str]:
        least = self._asked["least"]
        values = {name: int(self._value(name)) for name in least}
        return [
            f"{name}: {value} is too low: with these nodes Flightmode needs {least[name]}"
            for name, value in values.items()
            if value < least[name]
        ]

    def _slots(self) -> list[str]:
        """Check that the settings allow the existing slots.  Otherwise the server doesn't start."""
        states = _slots_in(self._data)
        if not states:
            return []
        most = int(self._value("max_replication_slots"))
        if len(states) > most:
            return [f"max_replication_slots: {most} is too low: there are {len(states)} slots"]
        if not needs_logical_level(self._data) or self._value("wal_level") == "logical":
            return []
        logical = logical_slots(self._data)
        told = f'it has to be "logical" while there are logical slots: {", ".join(logical)}'
        return [f"wal_level: {told}"]

    def _libraries(self, name: str) -> list[str]:
        """Check that a setting's libraries load.

        They can only be tried as shared_preload_libraries.
        """
        value = self._value(name)
        if not value or not self._reckons():
            return []
        if name.startswith("local"):
            # This is where a session looks for them (miscinit.c, load_libraries).
            each = [word.strip().strip('"') for word in value.split(",") if word.strip()]
            value = ",".join(f"$libdir/plugins/{one}" if "/" not in one else one for one in each)
        try:
            self._value(_PAGES, "-c", f"shared_preload_libraries={value}")
        except Refused as refused:
            return [f"{name}: {refused}"]
        return []

    def _reckons(self) -> bool:
        return int((self._room / "PG_VERSION").read_text()) >= _RECKONS

    def _memory(self) -> list[str]:
        """Check that the shared memory fits.

        The running server's counts as free: a restart releases it.
        """
        if not self._reckons():
            return []
        pages = int(self._value(_PAGES))
        needed = int(self._value("shared_memory_size")) << 20
        if self._value("huge_pages") == "on":
            there = _meminfo("HugePages_Free") + self._held_pages()
            enough = f"{pages} huge pages are needed, but this machine has {there}"
            return [f"huge_pages: {enough} (vm.nr_hugepages)"] if pages > there else []
        # Under strict overcommit (mode 2) the running server counts too.
        # Otherwise each request is judged alone.
        strict = Path("/proc/sys/vm/overcommit_memory").read_text().strip() == "2"
        more = needed - self._held_bytes() if strict else needed
        try:
            mmap.mmap(-1, max(more, 1), mmap.MAP_SHARED | mmap.MAP_ANONYMOUS).close()
        except (OSError, OverflowError):
            return [f"shared_buffers: this machine can't allocate the {needed >> 20} MB needed"]
        return []

    def _of_server(self, name: str) -> str:
        """Read a file in the postmaster's /proc directory.  Empty if no postmaster runs."""
        try:
            pid = (self._data / "postmaster.pid").read_text().split()[0]
            return Path(f"/proc/{pid}/{name}").read_text()
        except (OSError, IndexError):
            return ""

    def _held_pages(self) -> int:
        held = re.search(r"^HugetlbPages:\s+(\d+) kB", self._of_server("status"), re.MULTILINE)
        return int(held[1]) // max(1, _meminfo("Hugepagesize")) if held else 0

    def _held_bytes(self) -> int:
        """Return the size of the server's shared memory,
        a mapping of /dev/zero (the kernel's shmem.c)."""
        lines = (line.split() for line in self._of_server("maps").splitlines())
        areas = (words[0].split("-") for words in lines if "/dev/zero" in words)
        return sum(int(end, 16) - int(begin, 16) for begin, end in areas)


def _slots_in(data_dir: Path) -> list[bytes]:
    return [path.read_bytes() for path in data_dir.glob("pg_replslot/*/state")]


def logical_slots(data_dir: Path) -> list[str]:
    """Return the names of the logical slots.  Works while the server is down."""
    found = [each for each in _slots_in(data_dir) if any(each[_SLOT_DATABASE])]
    return sorted(each[_SLOT_NAME].rstrip(b"\0").decode(errors="replace") for each in found)


def needs_logical_level(data_dir: Path) -> bool:
    """Whether the server has slots with which it starts only if `wal_level` is logical."""
    return bool(logical_slots(data_dir)) and int((data_dir / "PG_VERSION").read_bytes()) < _RAISES_WAL_LEVEL


def _meminfo(name: str) -> int:
    found = re.search(rf"^{name}:\s+(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE)
    return int(found[1]) if found else 0


def told(output: str) -> tuple[str, ...]:
    """Extract the error messages from PostgreSQL's output."""
    found = [_WHERE.sub("", each) for each in _SAID.findall(output)]
    return tuple(each for each in found if not each.startswith(_NO_NEWS))
