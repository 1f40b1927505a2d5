"""A background task that keeps the sender's order up to date, and fetches its report."""

from flightmode.agent.wakeup import Wakeup
from flightmode.decide.wal_order import build_wal_order, is_wal_order_known
from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport
from flightmode.model.cluster.view import JobKind, View
from flightmode.witness_wal.port import WalSender

_SENDING_S = 1.0
"""The interval between two reads of the report.  Each also repairs an order that was changed."""
_RESTING_S = 10.0


class WalOrderKeeper:
    """Passes orders to the sender.  The loop never waits for it."""

    def __init__(self, sender: WalSender) -> None:
        self._sender = sender
        self._wakeup = Wakeup()
        self._order: WalSendOrder | None = None
        self._is_known = False
        """Until then, the order of an earlier agent process stays."""
        self._is_withdrawn = False
        self.report: WalSendReport | None = None

    def follow_view(self, view: View) -> None:
        """Take the order from this view."""
        if view.job is None or view.job.kind != JobKind.STOP:
            self._is_withdrawn = False
        if not self._is_withdrawn and is_wal_order_known(view):
            self._change_order(build_wal_order(view))

    def withdraw_order(self) -> None:
        """Let the sender rest until the stop job has ended.  A shutdown waits for every walsender."""
        self._is_withdrawn = True
        self._change_order(None)

    def _change_order(self, order: WalSendOrder | None) -> None:
        if not self._is_known or order != self._order:
            self._is_known, self._order = True, order
            self._wakeup.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            if self._is_known:
                self.report = await self._pass_order(self._order)
            await self._wakeup.wait(_RESTING_S if self._order is None else _SENDING_S)

    async def _pass_order(self, order: WalSendOrder | None) -> WalSendReport | None:
        try:
            await self._sender.set_order(order)
        except OSError as failure:
            return WalSendReport(f"the agent can't write the sender's order: {failure}")
        return None if order is None else await self._sender.read_report()
