"""The jobs that read how much WAL this node, the witness and the storages have (S15).  They change nothing."""

import asyncio
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import DataUnreadable, FlightmodeError, PostgresError, StoreError
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.action import ListCopies
from flightmode.model.wal.copy_survey import WITNESS_COPY, CopySurvey
from flightmode.model.wal.longest_history import Copy, SilentCopy, build_node_copy
from flightmode.model.wal.lsn import NOWHERE, WAL_PAGE_BYTES, Lsn
from flightmode.postgres.port import LocalWal, OtherCopies
from flightmode.store.port import StoreLeaderPlacement

_log = structlog.get_logger("agent.copies")

_READ_ATTEMPTS: Final = 3
"""A standby that is starting may recycle a segment while it is read."""
_READ_AGAIN_S: Final = 1.0


async def read_wal_end(local: LocalWal) -> CopySurvey:
    """Return this node's copy, or none if its data is damaged.  Any error that it raises proves no damage."""
    for _ in range(_READ_ATTEMPTS):
        try:
            own, _next_end = await local.read_local_copy()
            return CopySurvey((own,))
        except DataUnreadable as failure:
            _log.warning("could not read this node's WAL", why=str(failure))
            await asyncio.sleep(_READ_AGAIN_S)
    return CopySurvey()


async def list_copies(
    order: ListCopies, local: LocalWal, others: OtherCopies | None, etcd: StoreLeaderPlacement | None
) -> CopySurvey:
    """Return this node's copy if it can be read, then the others, and the machines that are alive."""
    read_here: tuple[Copy, ...] = ()
    try:
        own, next_end = await local.read_local_copy()
        read_here = (own,)
    except (PostgresError, OSError) as failure:
        _log.warning("could not read this node's WAL", why=str(failure))
        own = order.at_least
        next_end = NOWHERE
    stores, live_machines = await asyncio.gather(_survey_stores(order, own, others), _list_live_machines(etcd))
    ends = [_keep_end(copy, own, next_end) if isinstance(copy, Copy) else copy for copy in stores.copies]
    if stores.witness_damage is not None:
        # The witness has more, although it has not shown how much.
        ends.append(build_node_copy(WITNESS_COPY, own.history, Lsn(own.end + 1)))
    return CopySurvey((*read_here, *ends), live_machines=live_machines)


async def _list_live_machines(etcd: StoreLeaderPlacement | None) -> tuple[str, ...]:
    """Ask etcd, because its member on a machine may run while the agent there does not."""
    try:
        return () if etcd is None else (await etcd.find_leader()).well
    except StoreError as failure:
        _log.warning("could not ask the members of etcd", why=str(failure))
        return ()


async def _survey_stores(order: ListCopies, own: Copy, others: OtherCopies | None) -> CopySurvey:
    if others is None:
        return CopySurvey()
    try:
        wal = StandbyWal(order.system_identifier, own.history, own.end, own.history)
        return await others.survey(wal, asks_witness=True, within_s=order.within_s)
    except (FlightmodeError, OSError) as failure:
        _log.warning("could not ask the witness and the storages", why=str(failure))
        return CopySurvey((SilentCopy(WITNESS_COPY, str(failure)),))
    finally:
        await others.remove_fetched()


def _keep_end(copy: Copy, own: Copy, next_end: Lsn) -> Copy:
    """The result is in each later view, so it has only the ends.

    A busy primary flushes and sends whole pages.  A copy that ends inside our next record has no further commit.
    """
    is_cut = copy.history == own.history and own.end < copy.end < next_end and copy.end % WAL_PAGE_BYTES == 0
    return replace(
        build_node_copy(copy.name, copy.history, own.end if is_cut else copy.end), is_guessed=copy.is_guessed
    )
