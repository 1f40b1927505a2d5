"""What the backups restore, in the few words that an agent reads before each decision."""

from flightmode.model.frozen import frozen
from flightmode.model.longest_history import Copy


@frozen
class RestorableWal:
    """The newest usable backup of each storage that answers, with the WAL that follows it without a gap."""

    system_identifier: str
    copies: tuple[Copy, ...] = ()
