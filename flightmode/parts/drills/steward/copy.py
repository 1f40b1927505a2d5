"""A target's own copy of its drill.  The fault may cut it off before it reads etcd again."""

from pathlib import Path

from flightmode.model.drill import Drills
from flightmode.steward.state_file import KeptFile
from flightmode.store import codec


class DrillCopy:
    """The last drill whose fault this node has made."""

    def __init__(self, room: Path) -> None:
        """`room` is the steward's directory."""
        self._file = KeptFile(room / "drill.json")

    def keep(self, drills: Drills) -> None:
        """Save the running drill, just before its fault."""
        self._file.write(codec.dump(Drills(running=drills.running)))

    def or_newer(self, read: Drills) -> Drills:
        """Return the copy if it knows of a later fault than `read` does, or else `read`."""
        said = self._file.read()
        kept = None if said is None else codec.load_known(Drills, said)
        return kept if kept is not None and _last_fault_s(kept) > _last_fault_s(read) else read


def _last_fault_s(drills: Drills) -> float:
    known = (*drills.recent, *(() if drills.running is None else (drills.running,)))
    return max((each.fault_wall_s or 0.0 for each in known), default=0.0)
