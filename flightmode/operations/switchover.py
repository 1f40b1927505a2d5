"""`flightmode switchover`: builds the request, and lists what it costs besides a short pause."""

from typing import Any, Final

from flightmode.errors import InterfaceError, RequestRefused
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import ClusterClient, NodeResponse, fetch_freshest_status
from flightmode.operations.clients.submit_and_await_request import OperatorRequest

USUAL_S: Final = 60
"""The default time limit for the part of a switchover before writes stop."""


async def build_switchover_request(
    cluster: ClusterClient, target: str | None, wait_s: float
) -> tuple[OperatorRequest, str | None]:
    """Return the request and the likely new leader.  The default target is the standby in sync.

    Raises RequestRefused if the leader is silent.
    """
    seen = (await fetch_freshest_status(cluster)).status
    refuse_if_leader_silent(seen)
    state = seen.state
    old, in_sync = (state.leader, next(iter(state.sync), None)) if state else (None, None)

    def done(status: Status) -> bool:
        leads = status.writes
        if leads is None or target is not None:
            return leads is not None and leads == target
        return status.state is not None and leads == status.state.leader != old

    body: dict[str, object] = {} if target is None else {"to": target}
    if wait_s > USUAL_S:
        # Send it only if needed, because an older node doesn't know this field.
        body["within_s"] = wait_s
    return OperatorRequest("/switchover", body, wait_s, done), target or in_sync


def refuse_if_leader_silent(status: Status) -> None:
    """Raise RequestRefused if the leader is silent, because only the leader can hand over."""
    state = status.state
    if state is None or not status.store_reachable or status.node == state.leader:
        return
    leader = next((each for each in status.nodes if each.name == state.leader), None)
    if leader is not None and not leader.heard:
        text = f"{leader.name} is silent, and only the primary can hand over"
        raise RequestRefused(f"{text}: nothing was done", hint="flightmode status")


async def list_switchover_losses(cluster: ClusterClient, target: str | None) -> list[str]:
    """List the logical slots and unlogged tables that a switchover to that node would lose."""
    try:
        found: dict[str, Any] = (await cluster.get_best("/consumers", _staleness_rank)).body
    except InterfaceError:
        # Older nodes lack this endpoint.
        return []
    there = "the next primary" if target is None else target
    costs = [
        f"{there} does not have the slot {each['slot']} (database {each['database']}, "
        f"{each['plugin']}, {'connected' if each['active'] else 'not connected'}): its consumer "
        "will miss all later writes, and must copy its tables again. `flightmode restart "
        f"{target or 'STANDBY'}` copies the slot to that node."
        for each in found["consumers"]
        if target not in each["kept_on"]
    ]
    if found["unlogged"]:
        costs.append(f"Unlogged tables will be empty in {', '.join(found['unlogged'])}.")
    return costs


def _staleness_rank(answer: NodeResponse) -> float:
    return -float(answer.body["heard_wall_s"] or 0.0)
