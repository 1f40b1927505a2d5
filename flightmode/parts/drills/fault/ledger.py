"""Remembers which faults a machine has made, so that it makes none twice, and not too many."""

import fcntl
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.errors import FaultRefused
from flightmode.model.text.time_units import DAY_S
from flightmode.process import durable_write
from flightmode.process.file_lock import try_lock_file

_KEPT: Final = 1000
"""The ids in each file.  At the daily limit, this is almost three months."""
BUSY: Final = "another drill's fault is still on there"


class FaultLedger:
    """Files in a directory of the runner.  Several runners may use it at once.

    All methods raise OSError.
    """

    def __init__(self, directory: Path, most_in_a_day: int, wall_s: Callable[[], float]) -> None:
        self._directory, self._most, self._wall_s = directory, most_in_a_day, wall_s

    def find_obstacle(self) -> str:
        """Why no fault can begin now; empty if one can."""
        with self._hold_lock("ledger"), self._hold_lock("fault", waits=False) as is_free:
            return self._check_daily_limit() if is_free else BUSY

    def has_drill(self, drill_id: str) -> bool:
        """Whether this drill's fault was made, or called off."""
        return drill_id in self._read_drill_ids("made") or self.has_ended(drill_id)

    @contextmanager
    def claim_fault(self, drill_id: str) -> Iterator[bool]:
        """Write the id down, and keep other faults out meanwhile.  False: the id is known.

        Raises FaultRefused.  The kernel frees the lock of a killed runner.
        """
        with (self._directory / "fault.lock").open("w") as lock:
            with self._hold_lock("ledger"):
                is_new = not self.has_drill(drill_id)
                if is_new:
                    if why := (self._check_daily_limit() if try_lock_file(lock.fileno()) else BUSY):
                        raise FaultRefused(why)
                    self._append_drill_id("made", drill_id)
            yield is_new

    def mark_ended(self, drill_id: str) -> None:
        """Tell the runner that holds this drill's fault to stop."""
        with self._hold_lock("ledger"):
            self._append_drill_id("ended", drill_id)

    def has_ended(self, drill_id: str) -> bool:
        return drill_id in self._read_drill_ids("ended")

    def _check_daily_limit(self) -> str:
        # A clock that was set back neither frees the limit, nor blocks drills for ever.
        today = sum(abs(self._wall_s() - each) < DAY_S for each in self._read_drill_ids("made").values())
        text = f"it has made {today} faults in the last 24 hours, which is the limit"
        return text if today >= self._most else ""

    @contextmanager
    def _hold_lock(self, name: str, *, waits: bool = True) -> Iterator[bool]:
        with (self._directory / f"{name}.lock").open("w") as lock:
            if waits:
                fcntl.flock(lock, fcntl.LOCK_EX)
            yield waits or try_lock_file(lock.fileno())

    def _read_drill_ids(self, name: str) -> dict[str, float]:
        path = self._directory / f"{name}.json"
        try:
            return dict(json.loads(path.read_text()))
        except FileNotFoundError:
            return {}
        except ValueError, TypeError:
            raise OSError(f"{path} is damaged: delete it") from None

    def _append_drill_id(self, name: str, drill_id: str) -> None:
        """The id must survive a power cut, or the fault could be made again after the boot."""
        known = [*self._read_drill_ids(name).items(), (drill_id, self._wall_s())]
        durable_write.write_file(self._directory / f"{name}.json", json.dumps(dict(known[-_KEPT:])), 0o644)
