"""The agent's interface to the sender of WAL.  The simulator has its own."""

from typing import Protocol

from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport


class WalSender(Protocol):
    """The local `flightmode-wal send`."""

    async def set_order(self, order: WalSendOrder | None) -> None:
        """Give this order, unless the sender has it.  None lets it rest.  Raises OSError."""

    async def read_report(self) -> WalSendReport | None:
        """Return the sender's last report.  None: there is none that can be read."""
