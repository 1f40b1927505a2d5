"""The job that reads how much WAL this node, the witness and the storages have (S15).  It changes nothing."""

from dataclasses import replace

import structlog

from flightmode.errors import FlightmodeError, PostgresError
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.action import ListCopies
from flightmode.model.wal.copy_survey import WITNESS_COPY, CopySurvey
from flightmode.model.wal.longest_history import Copy, SilentCopy, build_node_copy
from flightmode.model.wal.lsn import NOWHERE, WAL_PAGE_BYTES, Lsn
from flightmode.postgres.port import LocalWal, OtherCopies

_log = structlog.get_logger("agent.copies")


async def list_copies(order: ListCopies, local: LocalWal, others: OtherCopies | None) -> CopySurvey:
    """Return this node's copy if it can be read, and then the others."""
    read: tuple[Copy, ...] = ()
    try:
        own, next_end = await local.read_local_copy()
        read = (own,)
    except (PostgresError, OSError) as failure:
        _log.warning("could not read this node's WAL", why=str(failure))
        own, next_end = order.at_least, NOWHERE
    found = CopySurvey() if others is None else await _survey_others(order, own, others)
    ends = [_keep_end(each, own, next_end) if isinstance(each, Copy) else each for each in found.copies]
    if found.witness_damage is not None:
        # The fetch broke off beyond our end.  So the witness has more, although nobody knows how much.
        ends.append(build_node_copy(WITNESS_COPY, own.history, Lsn(own.end + 1)))
    return CopySurvey((*read, *ends))


async def _survey_others(order: ListCopies, own: Copy, others: OtherCopies) -> CopySurvey:
    try:
        wal = StandbyWal(order.system_identifier, own.history, own.end, own.history)
        return await others.survey(wal, asks_witness=True, within_s=order.within_s)
    except (FlightmodeError, OSError) as failure:
        _log.warning("could not ask the other copies", why=str(failure))
        return CopySurvey((SilentCopy("the witness or a storage", str(failure)),))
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
