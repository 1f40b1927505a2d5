"""Simulates the job that adds the witness's WAL to a standby (agent/complete_standby.py)."""

from collections.abc import Callable
from typing import Any

from flightmode.decide.judge_witness_wal import find_log_misfit, has_more_wal
from flightmode.errors import ServerRefusedConnection, StandbyIncomplete
from flightmode.model.cluster_state import StandbyCompletion
from flightmode.model.lsn import Lsn
from flightmode.model.witness_wal import FetchedWal, StandbyWal
from simulator.history import StandbyWalChanged, WitnessWalOffered
from simulator.postgres import SimServer
from simulator.processes import STANDBY
from simulator.wal import Data, Record
from simulator.witness import WITNESS, SimWitness, WitnessLog

_STEP_S = 0.2
_SILENT_S = 15.0


class SimCompleter:
    """Implements `StandbyCompleter`.

    Unlike the real job, it lets the log replace the standby's WAL: the pure rules alone must be safe.
    """

    def __init__(self, witness: SimWitness, server: SimServer, gate: Callable[[], Any]) -> None:
        self._witness, self._server, self._gate = witness, server, gate

    async def complete_standby(self, term: int) -> StandbyCompletion:
        server, witness = self._server, self._witness
        self._note_offer([])
        while (await self._take_step()).wal.flushed_end > server.replayed:
            pass
        if (
            witness.host.frozen
            or {"hung", "down"} & {*witness.troubles}
            or not server.network.talk(server.name, WITNESS)
        ):
            await self._take_step(_SILENT_S)
            return StandbyCompletion(server.replayed, witness_unused="it is silent")
        data, end = await self._take_step(), server.replayed
        if not witness.logs:
            return StandbyCompletion(end, witness_unused="it has no WAL")
        newest = max(witness.logs)
        log = witness.logs[newest]
        fetched = FetchedWal(log.system, newest, log.history.timeline, 1, Lsn(log.begin), Lsn(log.end))
        standby = StandbyWal(data.system, data.history, end, data.history_of(data.newest_timeline()) or data.history)
        misfit = find_log_misfit(standby, fetched, log.history, term) or _find_differing_record(data, log)
        if misfit is not None or not has_more_wal(standby, fetched):
            return StandbyCompletion(end, witness_unused=misfit)
        self._note_offer(log.records)
        if log.begin > end and not witness.has_backups:
            raise StandbyIncomplete("the backups did not fill the gap")
        await self._install(data, log, list(log.records))
        if server.replayed < fetched.end:
            raise StandbyIncomplete(f"replay stands at {server.replayed}")
        return StandbyCompletion(server.replayed, added_bytes=server.replayed - end)

    async def _take_step(self, takes_s: float = _STEP_S) -> Data:
        server = self._server
        await server.loop.sleep(takes_s)
        await self._gate()
        if server.state != STANDBY or server.data is None or server.following is not None or server.hung:
            raise ServerRefusedConnection("PostgreSQL is not a detached standby")
        return server.data

    def _note_offer(self, records: list[Record]) -> None:
        rows = frozenset(record.row for record in records if record.row is not None)
        self._witness.world.history.add(WitnessWalOffered(self._server.loop.time(), self._server.name, rows))

    async def _install(self, data: Data, log: WitnessLog, records: list[Record]) -> None:
        """Put the log in place in two parts, so that a fault can come between them."""
        server, wal = self._server, data.wal
        own = min(len(wal.records), len(records))
        for count in ((own + len(records)) // 2, len(records)):
            before = set(wal.records)
            wal.cut(0)
            for record in records[:count]:
                wal.put(record)
            wal.flush()
            reached = [each for each in log.history.timelines if 1 < each <= wal.timeline]
            data.histories |= {each: log.history.truncate_at(each) for each in reached}
            data.add_placeholders(range(2, wal.timeline))
            lost = len(before.difference(wal.records))
            self._witness.world.history.add(StandbyWalChanged(server.loop.time(), server.name, lost))
            await self._take_step()
            if not server.outgrown:
                server.replayed = wal.flushed_end
            if "loses files" in self._witness.troubles:
                return


def _find_differing_record(data: Data, log: WitnessLog) -> str | None:
    """Find what only the bytes show: other WAL under the same timeline's number."""
    pairs = zip(data.wal.records, log.records, strict=False)
    differs = any(mine is not theirs and mine.timeline == theirs.timeline for mine, theirs in pairs)
    return "its WAL differs" if differs else None
