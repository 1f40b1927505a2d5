"""Would PostgreSQL run with these settings on this machine?  It is asked itself, before it has to.

Its option -C reads a configuration as a start does; asked for what is known only later it also
loads the libraries and reckons the memory (postmaster.c, "runtime-computed").  That takes no data
but the control file, and starts nothing.

This file needs the standard library only: the Python of a host that has another version of
Flightmode runs it too (`provision/parameter_check.py`).
"""

import mmap
import os
import re
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypedDict

WITHIN_S = 10.0
HEARD = ("-c", "lc_messages=C", "-c", "log_min_messages=warning")
"""What is wrong is said in words that are known, whatever else is in the file."""
_SAID = re.compile(r"^(?:.*?(?:LOG|ERROR|FATAL):  |postgres: )(.*)$", re.MULTILINE)
_NO_NEWS = ("skipping missing configuration file", "configuration file ")
_WHERE = re.compile(r' in file "[^"]*" line \d+$')
AUTO = "postgresql.auto.conf"
_LIBRARIES = ("shared_preload_libraries", "session_preload_libraries", "local_preload_libraries")
_PAGES = "shared_memory_size_in_huge_pages"
_RECKONS = 15
"""The first version that tells this without starting."""
_SLOT_NAME, _SLOT_DATABASE = slice(16, 80), slice(80, 84)
"""In `pg_replslot/*/state` (slot.c, ReplicationSlotOnDisk); a physical slot has no database."""


class Question(TypedDict):
    """Whether that server would run with this postgresql.conf."""

    program: str
    data_dir: str
    conf: str
    least: Mapping[str, int]
    """What Flightmode needs of a setting."""


class Refused(Exception):
    """What PostgreSQL says instead of an answer, a text for each complaint."""

    def __init__(self, said: Sequence[str]) -> None:
        super().__init__("; ".join(said))
        self.said = said


class Silent(Exception):
    """It ended without a word, or did not end: that is no judgement."""


def complaints(
    asked: Question,
    *,
    user: tuple[int, int] | None = None,
    under: Path | None = None,
    text_only: bool = False,
    altered: bool = True,
) -> list[str]:
    """What is wrong, each with the name of the setting; nothing: it would run.

    `user`: as whom PostgreSQL is asked, where this is root.  `under`: where there is room for a few
    small files.  `text_only`: it has run with these, and only has to read them.
    `altered`: together with what ALTER SYSTEM has set.

    Raises Silent, OSError.
    """
    with tempfile.TemporaryDirectory(prefix="judged.", dir=under) as room:
        trial = _Trial(asked, Path(room), user)
        auto = Path(asked["data_dir"]) / AUTO
        if altered and auto.exists():
            trial.lay(AUTO, auto.read_bytes())
        try:
            return trial.complaints(text_only=text_only)
        except Refused as refused:
            return list(refused.said)


class _Trial:
    """One configuration on one machine."""

    def __init__(self, asked: Question, room: Path, user: tuple[int, int] | None) -> None:
        self._asked, self._data, self._room, self._user = asked, Path(asked["data_dir"]), room, user

    def complaints(self, *, text_only: bool) -> list[str]:
        self.lay("postgresql.conf", self._asked["conf"].encode())
        self._own(self._room)
        # Before all else: names and values that can't be read.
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
        """As it would be in force.  Raises Refused, Silent."""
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
        """Where there are no data yet, what needs them is judged at the first start."""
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
        """A server does not start while it has a slot that its settings do not allow."""
        states = _slots_in(self._data)
        if not states:
            return []
        most = int(self._value("max_replication_slots"))
        if len(states) > most:
            return [f"max_replication_slots: {most} is too low: there are {len(states)} slots"]
        logical = logical_slots(self._data)
        if not logical or self._value("wal_level") == "logical":
            return []
        told = f'it has to be "logical" while there are logical slots: {", ".join(logical)}'
        return [f"wal_level: {told}"]

    def _libraries(self, name: str) -> list[str]:
        """Whether they can be loaded: as those of a whole server, which is what can be tried."""
        value = self._value(name)
        if not value or not self._reckons():
            return []
        if name.startswith("local"):
            # So a session finds them (miscinit.c, load_libraries).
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
        """What the server that runs holds comes back with its restart."""
        if not self._reckons():
            return []
        pages = int(self._value(_PAGES))
        needed = int(self._value("shared_memory_size")) << 20
        if self._value("huge_pages") == "on":
            there = _meminfo("HugePages_Free") + self._held_pages()
            enough = f"{pages} huge pages are needed, but this machine has {there}"
            return [f"huge_pages: {enough} (vm.nr_hugepages)"] if pages > there else []
        # Strict about promises (mode 2), the kernel counts what runs too; else each request alone.
        strict = Path("/proc/sys/vm/overcommit_memory").read_text().strip() == "2"
        more = needed - self._held_bytes() if strict else needed
        try:
            mmap.mmap(-1, max(more, 1), mmap.MAP_SHARED | mmap.MAP_ANONYMOUS).close()
        except (OSError, OverflowError):
            return [f"shared_buffers: this machine can't allocate the {needed >> 20} MB needed"]
        return []

    def _of_server(self, name: str) -> str:
        """A file of /proc about the postmaster; empty: none runs."""
        try:
            pid = (self._data / "postmaster.pid").read_text().split()[0]
            return Path(f"/proc/{pid}/{name}").read_text()
        except (OSError, IndexError):
            return ""

    def _held_pages(self) -> int:
        held = re.search(r"^HugetlbPages:\s+(\d+) kB", self._of_server("status"), re.MULTILINE)
        return int(held[1]) // max(1, _meminfo("Hugepagesize")) if held else 0

    def _held_bytes(self) -> int:
        """Its shared memory is a mapping of /dev/zero (the kernel's shmem.c)."""
        lines = (line.split() for line in self._of_server("maps").splitlines())
        areas = (words[0].split("-") for words in lines if "/dev/zero" in words)
        return sum(int(end, 16) - int(begin, 16) for begin, end in areas)


def _slots_in(data_dir: Path) -> list[bytes]:
    return [path.read_bytes() for path in data_dir.glob("pg_replslot/*/state")]


def logical_slots(data_dir: Path) -> list[str]:
    """Their names, also of a server that is down."""
    found = [each for each in _slots_in(data_dir) if any(each[_SLOT_DATABASE])]
    return sorted(each[_SLOT_NAME].rstrip(b"\0").decode(errors="replace") for each in found)


def _meminfo(name: str) -> int:
    found = re.search(rf"^{name}:\s+(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE)
    return int(found[1]) if found else 0


def told(output: str) -> tuple[str, ...]:
    """What is wrong, of all that PostgreSQL has printed."""
    found = [_WHERE.sub("", each) for each in _SAID.findall(output)]
    return tuple(each for each in found if not each.startswith(_NO_NEWS))
