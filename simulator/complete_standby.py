"""Simulates what a node gets from the witness and the backups (agent/other_copies.py)."""

import math
from collections.abc import Callable
from typing import Any

from flightmode.errors import ArchiveUnreachable, ServerRefusedConnection, StandbyIncomplete
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.wal.copy_survey import WITNESS_COPY, CopySurvey
from flightmode.model.wal.longest_history import Copy, LongestHistory, Piece, SilentCopy, WalRange
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from simulator.data_copy import put_in_place
from simulator.history import CopiesHeld, StandbyWalChanged
from simulator.postgres import SimServer
from simulator.processes import STANDBY, STARTING
from simulator.storage import STORAGE
from simulator.wal import Data, Record
from simulator.witness import WITNESS, SimWitness

_STEP_S = 0.2
_SILENT_S = 15.0


def _does_witness_answer(witness: SimWitness, server: SimServer) -> bool:
    is_up = not witness.host.frozen and not {"hung", "down"} & {*witness.troubles}
    return is_up and server.network.talk(server.name, WITNESS)


def note_reachable_copies(witness: SimWitness, server: SimServer) -> None:
    """Record which rows this node could get now, whatever its agent makes of that."""
    held: dict[str, list[Record]] = {}
    if witness.logs and _does_witness_answer(witness, server):
        log = witness.logs[max(witness.logs)]
        held[WITNESS_COPY] = [each for each in log.records if each.end > log.begin]
    if witness.storage is not None and not witness.storage.outages:
        held[STORAGE] = witness.storage.list_stored()
    for other in witness.world.servers.values():
        if (
            other is not server
            and other.data
            and other.state == STANDBY
            and server.network.talk(server.name, other.name)
        ):
            held[other.name] = other.data.wal.records[: other.data.wal.flushed]
    rows = {name: frozenset(x.row for x in records if x.row is not None) for name, records in held.items()}
    witness.world.history.add(CopiesHeld(server.loop.time(), server.name, tuple(rows.items())))


class SimCompleter:
    """Implements `OtherCopies`.

    Unlike the real one, it lets fetched WAL replace the standby's: the pure rules alone must be safe.
    """

    def __init__(self, witness: SimWitness, server: SimServer, gate: Callable[[], Any]) -> None:
        self._witness, self._server, self._gate = witness, server, gate
        self._offered: dict[str, list[Record]] = {}
        self._fetched: list[Record] = []
        """The planned history from its first record on."""
        self._restored: Data | None = None

    async def _take_time(self, takes_s: float = _STEP_S) -> None:
        await self._server.loop.sleep(takes_s)
        await self._gate()

    async def _take_step(self) -> Data:
        server = self._server
        await self._take_time()
        while server.state == STARTING and not server.hung:
            await self._take_time()
        if server.state != STANDBY or server.data is None or server.following is not None or server.hung:
            raise ServerRefusedConnection("PostgreSQL is not a detached standby")
        return server.data

    async def await_replay(self, until: Lsn | None = None) -> StandbyWal:
        server = self._server
        while (data := await self._take_step()).wal.flushed_end > server.replayed and until is None:
            pass
        newest = data.history_of(data.newest_timeline()) or data.history
        return StandbyWal(data.system, data.history, server.replayed, newest)

    async def survey(
        self, standby: StandbyWal, *, asks_witness: bool, within_s: float = math.inf, unasked: tuple[str, ...] = ()
    ) -> CopySurvey:
        witness = self._witness
        storage = witness.storage
        copies: list[Copy | SilentCopy] = []
        note_reachable_copies(witness, self._server)
        log = witness.logs.get(max(witness.logs, default=0))
        answers = WITNESS_COPY not in unasked and _does_witness_answer(witness, self._server)
        if asks_witness and answers and log is not None and log.system == standby.system_identifier:
            copies.append(Copy(WITNESS_COPY, log.history, (WalRange(Lsn(log.begin), Lsn(log.end)),)))
            self._offered[WITNESS_COPY] = list(log.records)
        elif asks_witness and answers and within_s < math.inf:
            copies.append(Copy(WITNESS_COPY, standby.history))
        elif asks_witness:
            copies.append(SilentCopy(WITNESS_COPY, "it has no WAL" if answers else "it is silent"))
        if storage is not None:
            is_silent = storage.outages or STORAGE in unasked
            copies.append(SilentCopy(STORAGE, "it is silent") if is_silent else storage.as_copy())
            self._offered[STORAGE] = storage.records
        await self._take_time(_STEP_S if answers or WITNESS_COPY in unasked else min(within_s, _SILENT_S))
        return CopySurvey(tuple(copies))

    async def fetch_wal(self, plan: LongestHistory) -> tuple[Piece, str] | None:
        await self._take_time()
        storage, first = self._witness.storage, plan.pieces[0].copy if plan.pieces else STORAGE
        assert plan.base is not None
        self._fetched = [each for each in self._offered[first] if each.end <= plan.base.start]
        for piece in plan.pieces:
            if piece.copy == STORAGE and storage is not None and storage.outages:
                return piece, "the storage is silent"
            self._fetched += (each for each in self._offered[piece.copy] if piece.begin < each.end <= piece.end)
        return None

    async def check_wal(self, plan: LongestHistory) -> Lsn:
        return Lsn(self._fetched[-1].end)

    async def find_differing_segment(self, standby: StandbyWal, plan: LongestHistory) -> str | None:
        """Find what only the bytes show: other WAL under the same timeline's number."""
        pairs = zip((await self._take_step()).wal.records, self._fetched, strict=False)
        differs = any(mine is not theirs and mine.timeline == theirs.timeline for mine, theirs in pairs)
        return "a segment" if differs else None

    async def add_wal(self, standby: StandbyWal, plan: LongestHistory, goal: Lsn) -> None:
        """Put the WAL in place in two parts, so that a fault can come between them."""
        server, records, data = self._server, self._fetched, await self._take_step()
        own = min(len(data.wal.records), len(records))
        for count in ((own + len(records)) // 2, len(records)):
            lost = len(set(data.wal.records).difference(records[:count]))
            _replace_wal(data, records[:count], plan.history)
            self._witness.world.history.add(StandbyWalChanged(server.loop.time(), server.name, lost))
            # PostgreSQL replays the files even if the agent dies now.
            server.later(_STEP_S / 2, self._replay_files, data)
            await self._take_step()
            if "loses files" in self._witness.troubles:
                return

    def _replay_files(self, data: Data) -> None:
        server = self._server
        if server.state == STANDBY and server.data is data and not server.outgrown:
            server.replayed = data.wal.flushed_end

    async def restore_backup(self, plan: LongestHistory, goal: Lsn) -> None:
        await self._take_time(1.0)
        storage = self._witness.storage
        if storage is None or storage.backup is None or storage.outages:
            raise ArchiveUnreachable("the backup storage does not answer")
        self._restored = storage.backup.copy_of()
        _replace_wal(self._restored, self._fetched, plan.history)

    async def swap_data_dir(self) -> str:
        await self._take_time()
        if self._restored is None or self._server.state in (STANDBY, STARTING):
            raise StandbyIncomplete("PostgreSQL was started during the rebuild")
        put_in_place(self._server, self._restored)
        return "data.old"

    async def remove_fetched(self) -> None:
        self._offered, self._fetched, self._restored = {}, [], None


def _replace_wal(data: Data, records: list[Record], history: TimelineHistory) -> None:
    wal = data.wal
    wal.cut(0)
    for record in records:
        wal.put(record)
    wal.flush()
    data.histories |= {each: history.truncate_at(each) for each in history.timelines if 1 < each <= wal.timeline}
    data.add_placeholders(range(2, wal.timeline))
