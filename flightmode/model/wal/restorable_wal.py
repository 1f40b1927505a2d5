"""What the backups restore, in the few words that an agent reads before each decision."""

from dataclasses import dataclass

from flightmode.model.wal.longest_history import Copy


@dataclass(frozen=True, slots=True)
class RestorableWal:
    """The newest usable backup of each storage that answers, with the WAL that follows it without a gap."""

    system_identifier: str
    copies: tuple[Copy, ...] = ()
