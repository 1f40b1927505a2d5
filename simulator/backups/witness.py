"""The witness's logs of WAL, and what an untrusted witness makes of them for one restore."""

import hashlib
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from flightmode.errors import WitnessWalUnavailable
from flightmode.model.backups.backup_archive import WalSegment, segment_in_history
from flightmode.model.backups.witness_wal import ListedLog, WitnessLog
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from simulator.backups import wal
from simulator.backups.wal import SIZE, STEP, Data


@dataclass(slots=True)
class Log:
    """The WAL that one leader has sent."""

    system: str
    history: TimelineHistory
    segments: dict[int, bytes] = field(default_factory=dict)
    """By number.  There is no hole."""

    def receive(self, data: Data) -> None:
        """Take what the leader has, from the last segment on."""
        for number in range(data.position // SIZE, max(self.segments, default=0) - 1, -1):
            if content := data.files.get(data.name(number)):
                self.segments[number] = content
            elif number < data.position // SIZE:
                self.segments = {each: content for each, content in self.segments.items() if each > number}
                break


class Witness:
    """It stands in for `WitnessLogFetcher`.  It may be silent, offer an older log, or cut off either end."""

    def __init__(self, logs: list[Log], draw: Random) -> None:
        self._logs, self._seed = logs, draw.random()
        self._fetched: dict[str, bytes] = {}
        self.last_commit_wall_s = 0.0
        """The time of the last commit that it has offered."""

    async def fetch_log(self, system_identifier: str, begin: Lsn) -> WitnessLog:
        draw = Random(self._seed)
        log = draw.choice(self._logs[-3:]) if draw.random() < 0.4 else self._logs[-1]
        numbers = sorted(log.segments)
        numbers = [each for each in numbers if each >= begin // SIZE] or numbers[-1:]
        if not numbers or draw.random() < 0.1:
            raise WitnessWalUnavailable("it is silent")
        if draw.random() < 0.3:
            numbers = numbers[draw.randrange(len(numbers)) :]
        if draw.random() < 0.2:
            numbers = numbers[: draw.randint(1, len(numbers))]
        names = {each: segment_in_history(log.history, each, SIZE).file_name(SIZE) for each in numbers}
        self._fetched = {name: log.segments[number] for number, name in names.items()}
        records = [record for content in self._fetched.values() for record in wal.records(content)]
        self.last_commit_wall_s = max((wall_s for _, _, number, wall_s in records if number), default=0.0)
        lsn, kind, _, _ = records[-1]
        end = WalSegment(0, numbers[-1]).end_lsn(SIZE) if kind == wal.SWITCH else Lsn(lsn + STEP)
        checksums = {name: hashlib.sha1(content).hexdigest() for name, content in self._fetched.items()}
        if draw.random() < 0.1:
            # The local disk damages a file after it was checked.
            last = names[numbers[-1]]
            self._fetched[last] = wal.with_damage(self._fetched[last], draw.randrange(8))
        return WitnessLog(log.system, log.history, SIZE, checksums, end)

    async def list_unfetched(self) -> list[tuple[ListedLog, str]]:
        return []

    async def copy_segment(self, name: str, into: Path) -> None:
        into.write_bytes(self._fetched[name])  # noqa: ASYNC240

    def remove_fetched(self) -> None:
        self._fetched = {}
