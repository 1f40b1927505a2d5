"""The directory beside the data directory in which a major upgrade keeps its files and its stage.

`data` in it is the new directory until the switch, and the old one afterwards.
"""

import json
import shutil
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from flightmode.errors import DataUnreadable
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeStage
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations


@dataclass(frozen=True, slots=True)
class MajorUpgradeNotes:
    """What one step leaves for the next."""

    progress: UpgradeDiskState = field(default_factory=UpgradeDiskState)
    initdb: tuple[str, ...] = ()
    """The options that give the new cluster the old one's locale, checksums and segment size."""
    settings: tuple[tuple[str, str], ...] = ()
    """The old server's settings that the new one needs during pg_upgrade."""
    slots: tuple[tuple[str, str, str, bool], ...] = ()
    """Each logical slot's name, database, plugin and option two_phase."""
    consumed: str = ""
    """The LSN up to which the consumers of all these slots have confirmed."""
    is_linked: bool = False
    """Whether pg_upgrade has begun on this node, so that the old directory is spent."""
    checkpoint: str = ""
    """The old primary's last checkpoint before pg_upgrade."""

    def with_stage(self, stage: UpgradeStage) -> MajorUpgradeNotes:
        return replace(self, progress=replace(self.progress, stage=stage))


def old_wal_dir(data_dir: Path) -> Path:
    """Return where the old version's pg_wal waits until it is archived."""
    return data_dir.with_name(f"{data_dir.name}.upgrade-wal")


class UpgradeWorkspace:
    """The files of one node's upgrade.  Its methods block."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self.home = config.data_dir.with_name(f"{config.data_dir.name}.upgrade")
        self.beside = self.home / "data"
        self._notes = self.home / "notes.json"
        self._rubbish = self.home.with_name(f"{self.home.name}-removed")

    def read_notes(self) -> MajorUpgradeNotes:
        """Return the notes.  Raises DataUnreadable."""
        try:
            found = json.loads(self._notes.read_text())
            told = found.pop("progress")
            told |= {"stage": UpgradeStage(told["stage"]), "warnings": tuple(told["warnings"])}
            notes = MajorUpgradeNotes(
                UpgradeDiskState(**told), **{name: _lists_to_tuples(x) for name, x in found.items()}
            )
            is_switched = find_data_dir_major(self._config.data_dir) == notes.progress.new_major
        except FileNotFoundError:
            return MajorUpgradeNotes()
        except (OSError, ValueError, KeyError, TypeError) as failure:
            raise DataUnreadable(f"{self._notes} can't be read: {failure}") from None
        if notes.progress.stage is UpgradeStage.BUILT and is_switched:
            # The exchange is atomic, and the note of it follows.
            return notes.with_stage(UpgradeStage.SWITCHED)
        return notes

    def write_notes(self, notes: MajorUpgradeNotes) -> None:
        durable_file_operations.write_durably(self._config, self._notes, json.dumps(asdict(notes)))

    def create(self) -> None:
        """Create an empty directory."""
        self.remove()
        durable_file_operations.create_empty_directory(self._config, self.home)
        durable_file_operations.sync_directory(self.home.parent)

    def remove(self) -> None:
        """Delete everything.  A rename comes first, so that no notes outlive their directory."""
        if path_exists(self._rubbish):
            shutil.rmtree(self._rubbish)
        if path_exists(self.home):
            self.home.rename(self._rubbish)
            durable_file_operations.sync_directory(self.home.parent)
            shutil.rmtree(self._rubbish)


def find_data_dir_major(data_dir: Path) -> int | None:
    """Return a data directory's major version, or None if there is no such directory."""
    try:
        return int((data_dir / "PG_VERSION").read_text())
    except FileNotFoundError:
        return None


def _lists_to_tuples(value: Any) -> Any:
    return tuple(map(_lists_to_tuples, value)) if isinstance(value, list) else value
