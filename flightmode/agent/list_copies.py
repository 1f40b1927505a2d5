"""The job that reads how much WAL this node, the witness and the storages have (S15).  It changes nothing."""

import structlog

from flightmode.errors import PostgresError
from flightmode.model.action import ListCopies
from flightmode.model.copy_survey import WITNESS_COPY, CopySurvey
from flightmode.model.longest_history import Copy, build_node_copy
from flightmode.model.lsn import Lsn
from flightmode.model.witness_wal import StandbyWal
from flightmode.postgres.port import LocalWal, OtherCopies

_log = structlog.get_logger("agent.copies")


async def list_copies(order: ListCopies, local: LocalWal, others: OtherCopies | None) -> CopySurvey:
    """Return this node's copy, and then the others."""
    try:
        own = await local.read_local_copy()
    except (PostgresError, OSError) as failure:
        _log.warning("could not read this node's WAL", why=str(failure))
        own = order.at_least
    if others is None:
        return CopySurvey((own,))
    try:
        wal = StandbyWal(order.system_identifier, own.history, own.end, own.history)
        found = await others.survey(wal, asks_witness=True, within_s=order.within_s)
    finally:
        await others.remove_fetched()
    # The result is in each later view, so it has only the ends.
    ends = [build_node_copy(x.name, x.history, x.end) if isinstance(x, Copy) else x for x in found.copies]
    if found.witness_damage is not None:
        # The fetch broke off beyond our end.  So the witness has more, although nobody knows how much.
        ends.append(build_node_copy(WITNESS_COPY, own.history, Lsn(own.end + 1)))
    return CopySurvey((own, *ends))
