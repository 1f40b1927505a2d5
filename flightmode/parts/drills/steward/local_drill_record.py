"""A target's own copy of its drill.  The fault may cut it off before it reads etcd again."""

from pathlib import Path

from flightmode.model.drills.drill import DrillsRecord
from flightmode.steward.offline_state_file import LocalStateFile
from flightmode.store import codec


class DrillCopy:
    """The last drill whose fault this node has made."""

    def __init__(self, room: Path) -> None:
        """`room` is the steward's directory."""
        self._file = LocalStateFile(room / "drill.json")

    def save(self, drills: DrillsRecord) -> None:
        """Save the running drill, just before its fault."""
        self._file.write(codec.dump(DrillsRecord(running=drills.running)))

    def choose_newer(self, read: DrillsRecord) -> DrillsRecord:
        """Return the copy if it knows of a later fault than `read` does, or else `read`."""
        said = self._file.read()
        kept = None if said is None else codec.load_if_readable(DrillsRecord, said)
        return kept if kept is not None and _last_fault_time_s(kept) > _last_fault_time_s(read) else read


def _last_fault_time_s(drills: DrillsRecord) -> float:
    known = (*drills.recent, *(() if drills.running is None else (drills.running,)))
    return max((each.fault_wall_s or 0.0 for each in known), default=0.0)
