"""Why a cluster is not green, according to its status."""

from typing import Any, Final

from flightmode.model.customer_verdict import CustomerVerdict
from flightmode.model.status import BACKUPS_FAILING_S, FullStatus, Status
from flightmode.operations.checks.outdated_processes import REPLACED, describe_outdated


def find_silent_leader(status: Status) -> str | None:
    """Return the leader's name if it gives no sign of life.  Otherwise return None.

    In mode solo or during a pause, no node replaces it, however long that lasts.
    """
    writes = status.writes
    if writes in (None, status.node):
        return None
    heard = any(each.name == writes and each.heard for each in status.nodes)
    # A primary may keep running without its agent.  A standby that streams from it shows that.
    followed = any(name != writes for name in status.reads)
    return None if heard or followed else writes


def are_customers_affected(status: Status) -> bool:
    """Whether customers get errors, have to wait or can't save.

    An older node has no verdict, and only tells whether there is a primary.
    """
    is_down = status.writes is None or find_silent_leader(status) is not None
    return is_down or CustomerVerdict.parse(status.customers).hurts_customers


def list_concerns(status: FullStatus) -> list[str]:
    """List what keeps the cluster from being green.  Empty if it is green."""
    stewards = _list_backup_concerns(status.backups) if status.backups is not None else []
    stewards += _list_second_storage_concerns((status.backups or {}).get("second") or {})
    stewards += ["the state of the backups is unknown"] if status.backups_unknown is not None else []
    stewards += [f"the steward of {node} could not alert anyone" for node in status.mute]
    stewards += [text for state, text, _ in describe_outdated(status) if state != REPLACED]
    if status.findings is not None:
        return [*(each.code for each in status.findings), *stewards]
    state = status.state
    if state is None:
        return ["there is no cluster yet"]
    found = [] if status.store_reachable else ["etcd does not answer"]
    found += [] if status.writes is not None else ["no node accepts writes"]
    found += [] if state.mode == "sync" else ["the primary is alone"]
    found += [] if state.paused_until_wall_s is None else ["paused"]
    found += stewards
    for node in status.nodes:
        found += [] if node.heard else [f"{node.name} is silent"]
        told = (node.problem, *node.warnings) if node.problem else node.warnings
        found += [f"{node.name}: {each}" for each in told]
        found += [f"{node.name} needs a restart"] if node.pending_restart else []
    return found


_LATE_S: Final = 600.0
"""Ten times the default interval at which changes are archived."""


def _list_second_storage_concerns(second: dict[str, Any]) -> list[str]:
    if second.get("rehearsal_problem") is not None:
        return ["the second storage could not be restored"]
    return [] if second.get("stale") is None else [second["stale"]]


def _list_backup_concerns(found: dict[str, Any]) -> list[str]:
    if found.get("damage") is not None:
        return ["the database has damaged pages"]
    if found.get("wal_damage") is not None:
        return ["stored WAL is missing or damaged"]
    if found["newest_wall_s"] is None:
        return ["there is no backup yet"]
    if found["rehearsal_problem"] is not None:
        return ["the backups could not be restored"]
    last = found["backups"][-1:] if found.get("problem") else ()
    if any(abs(found["wall_s"] - each["ended_wall_s"]) > BACKUPS_FAILING_S for each in last):
        return ["no backup has succeeded for two days"]
    late = found["wall_s"] - found["newest_wall_s"] > _LATE_S
    return ["changes of the last ten minutes can't be restored"] if late else []
