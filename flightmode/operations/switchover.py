"""`flightmode switchover`: builds the request, and lists what it costs besides a short pause."""

from dataclasses import dataclass
from typing import Any, Final

from flightmode.errors import RequestRefused
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import ClusterClient, NodeResponse, fetch_freshest_status
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.polling import Poll

USUAL_S: Final = 60
"""The default time limit for the part of a switchover before writes stop."""
_SLOT_REPORT_S: Final = 30.0
"""A standby that has just been restarted reports its slots within this time."""
_POLL_S: Final = 1.0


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
        raise RequestRefused(text, hint="flightmode status", changed_nothing=True)


@dataclass(frozen=True, slots=True)
class SwitchoverLosses:
    """What the next primary would lack."""

    slots: tuple[str, ...] = ()
    """A sentence for each logical slot.  Only the user may accept their loss."""
    unlogged: tuple[str, ...] = ()
    """The databases with unlogged tables, which PostgreSQL never promises to keep."""


async def fetch_switchover_losses(cluster: ClusterClient, target: str | None) -> SwitchoverLosses:
    """Ask what a switchover to that node would lose.  Raises like `ClusterClient.get_best`."""
    answer: dict[str, Any] = (await cluster.get_best("/consumers", _staleness_rank)).body
    slots = tuple(
        f"{target or 'the next primary'} does not have the slot {consumer['slot']} (database {consumer['database']}, "
        f"{consumer['plugin']}, {'connected' if consumer['active'] else 'not connected'}): its consumer "
        "would miss all later writes, and have to copy its tables again. `flightmode restart "
        f"{target or 'STANDBY'}` copies the slot to that node."
        for consumer in answer["consumers"]
        if not consumer["kept_on"] or (target is not None and target not in consumer["kept_on"])
    )
    return SwitchoverLosses(slots, tuple(answer["unlogged"]))


async def require_slots_on_standby(cluster: ClusterClient, within_s: float = _SLOT_REPORT_S) -> None:
    """Raise RequestRefused if the switchover that another command plans would lose a logical slot."""
    losses = SwitchoverLosses()
    async for _ in Poll(within_s, _POLL_S):
        state = (await fetch_freshest_status(cluster)).status.state
        losses = await fetch_switchover_losses(cluster, next(iter(state.sync), None) if state else None)
        if not losses.slots:
            return
    choice = "Run this command again after that. To give up the slots instead, first run `flightmode switchover --yes`"
    text = "\n  ".join(("no switchover was made, because a logical slot would be lost:", *losses.slots, choice))
    raise RequestRefused(text, hint="flightmode switchover --help")


def _staleness_rank(answer: NodeResponse) -> float:
    return -float(answer.body["heard_wall_s"] or 0.0)
