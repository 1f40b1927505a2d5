"""Remembers which faults a machine has made, so that it makes none twice, and not too many."""

import fcntl
import json
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.errors import FaultRefused

_DAY_S: Final = 86400.0
_KEPT: Final = 1000
"""The ids in each file.  At the daily limit, this is almost three months."""
BUSY: Final = "another drill's fault is still on there"


class Ledger:
    """Files in a directory of the runner.  Several runners may use it at once.

    All methods raise OSError.
    """

    def __init__(self, directory: Path, most_in_a_day: int, wall_s: Callable[[], float]) -> None:
        self._directory, self._most, self._wall_s = directory, most_in_a_day, wall_s

    def obstacle(self) -> str:
        """Why no fault can begin now; empty if one can."""
        with self._locked("ledger"), self._locked("fault", waits=False) as is_free:
            return self._too_many() if is_free else BUSY

    def knows(self, drill_id: str) -> bool:
        """Whether this drill's fault was made, or called off."""
        return drill_id in self._read("made") or self.has_ended(drill_id)

    @contextmanager
    def fault(self, drill_id: str) -> Iterator[bool]:
        """Write the id down, and keep other faults out meanwhile.  False: the id is known.

        Raises FaultRefused.  The kernel frees the lock of a killed runner.
        """
        with (self._directory / "fault.lock").open("w") as lock:
            with self._locked("ledger"):
                is_new = not self.knows(drill_id)
                if is_new:
                    if why := (self._too_many() if _takes(lock.fileno()) else BUSY):
                        raise FaultRefused(why)
                    self._add("made", drill_id)
            yield is_new

    def end(self, drill_id: str) -> None:
        """Tell the runner that holds this drill's fault to stop."""
        with self._locked("ledger"):
            self._add("ended", drill_id)

    def has_ended(self, drill_id: str) -> bool:
        return drill_id in self._read("ended")

    def _too_many(self) -> str:
        # A clock that was set back neither frees the limit, nor blocks drills for ever.
        today = sum(abs(self._wall_s() - each) < _DAY_S for each in self._read("made").values())
        text = f"it has made {today} faults in the last 24 hours, which is the limit"
        return text if today >= self._most else ""

    @contextmanager
    def _locked(self, name: str, *, waits: bool = True) -> Iterator[bool]:
        with (self._directory / f"{name}.lock").open("w") as lock:
            if waits:
                fcntl.flock(lock, fcntl.LOCK_EX)
            yield waits or _takes(lock.fileno())

    def _read(self, name: str) -> dict[str, float]:
        path = self._directory / f"{name}.json"
        try:
            return dict(json.loads(path.read_text()))
        except FileNotFoundError:
            return {}
        except (ValueError, TypeError):
            raise OSError(f"{path} is damaged: delete it") from None

    def _add(self, name: str, drill_id: str) -> None:
        """The id must survive a power cut, or the fault could be made again after the boot."""
        known = [*self._read(name).items(), (drill_id, self._wall_s())]
        draft = self._directory / f"{name}.new"
        with draft.open("w") as file:
            json.dump(dict(known[-_KEPT:]), file)
            file.flush()
            os.fsync(file.fileno())
        draft.replace(draft.with_suffix(".json"))
        directory = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


def _takes(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
