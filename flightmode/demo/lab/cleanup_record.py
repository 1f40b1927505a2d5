"""Records what a run creates before it is created, so that a later run can remove it.

A run that is killed with SIGKILL can't clean up.  Its record has its pid and start time, because
pids are reused, and its number.  All names derive from that number, so no record can make a sweep
touch something that is not ours.
"""

import json
import os
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from flightmode.demo.lab.kill_processes import process_start_ticks, remove_dir_and_shm
from flightmode.errors import RehearsalFailed

MARK = "FLIGHTMODE_LAB"
"""A process belongs to the run whose id, with a slash, begins this environment variable."""
RUNS = 512
"""How many runs may live at once: each has a subnet of its own."""
PARENT = "FLIGHTMODE_LAB_DIR"
"""The environment variable that names another parent for the directories of new runs."""
_ON_DISK = "/var/tmp"
"""The default is a real disk, so that fsync has its real cost."""


def records_dir() -> Path:
    """Where the records of this user's runs are; emptied by a reboot, as namespaces are."""
    if os.geteuid() == 0:
        return Path("/run/flightmode-lab")
    return Path(tempfile.gettempdir()) / f"flightmode-lab-{os.geteuid()}"


@dataclass(slots=True)
class LabRunRecord:
    """The record of one lab run."""

    number: int
    kind: str
    owner: tuple[int, int]
    kept: bool = False
    hosts: tuple[str, ...] = ()
    parent: str = _ON_DISK

    @property
    def run_id(self) -> str:
        """The run's short name, the first part of every name it gives."""
        return f"fm{self.number:03x}"

    @property
    def path(self) -> Path:
        """The record's own file."""
        return records_dir() / f"{self.run_id}.json"

    @property
    def scratch_dir(self) -> Path:
        """The run's directory."""
        return Path(self.parent) / f"flightmode-{self.run_id}-{os.geteuid()}"

    @property
    def is_owner_dead(self) -> bool:
        """Whether the process that made the run is gone."""
        pid, ticks = self.owner
        return process_start_ticks(pid) != ticks

    @classmethod
    def claim_free_number(cls, kind: str, first: int | None = None) -> Self:
        """Take a free number, from `first` on.  O_EXCL: two runs that start together get different ones."""
        records_dir().mkdir(mode=0o700, parents=True, exist_ok=True)
        me, parent = os.getpid(), os.environ.get(PARENT, _ON_DISK)
        first = me if first is None else first
        for step in range(RUNS):
            record = cls((first + step) % RUNS, kind, (me, process_start_ticks(me) or 0), parent=parent)
            if record.scratch_dir.exists():  # A reboot takes a run's record, but leaves its directory.
                continue
            try:
                os.close(os.open(record.path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
            except FileExistsError:
                continue
            record.save()
            record.scratch_dir.mkdir(mode=0o755)
            return record
        raise RehearsalFailed(f"all {RUNS} numbers for runs are taken in {records_dir()}")

    def save(self) -> None:
        """Write the file atomically, so that a sweep never reads half of it."""
        whole = {
            "number": self.number,
            "kind": self.kind,
            "owner": list(self.owner),
            "kept": self.kept,
            "hosts": list(self.hosts),
            "parent": self.parent,
        }
        draft = self.path.with_suffix(".new")
        draft.write_text(json.dumps(whole))
        draft.replace(self.path)

    def erase(self) -> None:
        """Delete the run's directory, and then its record, which must outlive what it describes."""
        if self.scratch_dir.exists():
            remove_dir_and_shm(self.scratch_dir)
        self.path.unlink(missing_ok=True)


def load_record(path: Path) -> LabRunRecord | None:
    """Read a record; None when its run had not yet written it, or just erased it."""
    try:
        whole = json.loads(path.read_text())
    except FileNotFoundError, json.JSONDecodeError:
        return None
    pid, ticks = whole["owner"]
    return LabRunRecord(
        number=whole["number"],
        kind=whole["kind"],
        owner=(pid, ticks),
        kept=whole["kept"],
        hosts=tuple(whole["hosts"]),
        parent=whole.get("parent", _ON_DISK),
    )


def record_for_directory(scratch: Path) -> LabRunRecord:
    """The record of the run that has this directory."""
    (found,) = [record for record in list_records() if record.scratch_dir == scratch]
    return found


def list_records() -> list[LabRunRecord]:
    """Every run that left a record, living and dead."""
    found = (load_record(path) for path in sorted(records_dir().glob("fm*.json")))
    return [record for record in found if record is not None]
