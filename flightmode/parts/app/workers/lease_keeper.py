"""Takes and renews the lease of one singleton, in the proxy's process.  `rules/lease.py` has the rule.

The keeper only writes a deadline, which `provision/worker_exit_lease.sh` enforces in the worker's unit.  So the worker
outlasts a restart of the proxy, and stops if the proxy dies or hangs.
"""

from collections.abc import Callable
from typing import Protocol

from flightmode.model.app.worker_lease import LeaseMemory, LeaseRow
from flightmode.parts.app.workers.rules import lease


class LeaseTable(Protocol):
    """The table of leases.  Each call may raise PostgresError, and then its outcome is unknown."""

    async def read_row(self, worker: str) -> LeaseRow:
        """Read the worker's row."""

    async def claim_row(self, worker: str, seen: LeaseRow, token: str, machine: str) -> None:
        """Write the token, if the server and the row are still as `seen`."""

    async def renew_row(self, worker: str, token: str) -> bool:
        """Count a renewal, and return whether the row has this token."""


class LeaseMemoryFile(Protocol):
    """Where the machine keeps its memory of one lease.  Both calls may raise OSError."""

    async def load_memory(self) -> LeaseMemory | None:
        """Return what was saved since the machine's boot."""

    async def save_memory(self, memory: LeaseMemory, holder: str, /) -> None:
        """Replace the memory, and with it the worker's deadline."""


class LeaseKeeper:
    """One machine's part in one worker's lease."""

    def __init__(
        self,
        worker: str,
        machine: str,
        table: LeaseTable,
        file: LeaseMemoryFile,
        now_s: Callable[[], float],
        make_token: Callable[[], str],
    ) -> None:
        self._worker = worker
        self._machine = machine
        self._table = table
        self._file = file
        self._now_s = now_s
        self._make_token = make_token

    async def run_round(self, *, can_run: bool) -> None:
        """Renew the lease if this machine has it, or else read its row and claim it if it is free.

        `can_run` says whether the worker's unit is started here.  If not, the lease expires.  Raises PostgresError,
        OSError.
        """
        memory = await self._file.load_memory() or LeaseMemory(self._now_s())
        try:
            if not lease.has_token(memory, self._now_s()):
                row = await self._table.read_row(self._worker)
                memory = lease.record_lease_row(memory, row, self._now_s())
                if can_run and lease.may_claim(memory, self._now_s()):
                    memory = lease.record_claim(memory, self._make_token(), self._now_s())
                    # A machine that can't write the deadline must not take the lease.
                    await self._save_memory(memory)
                    await self._table.claim_row(self._worker, row, memory.token, self._machine)
            sent_s = self._now_s()
            if can_run and lease.has_token(memory, sent_s):
                is_ours = await self._table.renew_row(self._worker, memory.token)
                memory = lease.record_renewal(memory, sent_s, is_ours=is_ours)
        finally:
            await self._save_memory(memory)

    async def _save_memory(self, memory: LeaseMemory) -> None:
        await self._file.save_memory(memory, lease.find_holder(memory, self._now_s()))
