"""Let another node lead: the request, and what it would cost besides a pause."""

from typing import Any, Final

from flightmode.errors import InterfaceError, RequestRefused
from flightmode.operations.clients.api import Answer, Cluster
from flightmode.operations.clients.requests import Asking, freshness

USUAL_S: Final = 60
"""How long a switchover may take before writes stop, if nobody says otherwise."""


async def switchover_to(
    cluster: Cluster, target: str | None, wait_s: float
) -> tuple[Asking, str | None]:
    """The request, and who will probably lead.  `target` None: the node in sync.

    Raises RequestRefused: the leader is silent.
    """
    seen: dict[str, Any] = (await cluster.best("/status", freshness)).body
    refuse_while_silent(seen)
    state = seen["state"]
    old, in_sync = (state["leader"], next(iter(state["sync"]), None)) if state else (None, None)

    def done(status: dict[str, Any]) -> bool:
        leads = status["writes"]
        if leads is None or target is not None:
            return leads is not None and leads == target
        return bool(leads == status["state"]["leader"] != old)

    body: dict[str, object] = {} if target is None else {"to": target}
    if wait_s > USUAL_S:
        # Only then: a node of an older version does not know it.
        body["within_s"] = wait_s
    return Asking("/switchover", body, wait_s, done), target or in_sync


def refuse_while_silent(status: dict[str, Any]) -> None:
    """Raises RequestRefused: nobody would answer, for only the leader can hand over."""
    state = status["state"]
    if state is None or not status["store_reachable"] or status["node"] == state["leader"]:
        return
    leader = next((each for each in status["nodes"] if each["name"] == state["leader"]), None)
    if leader is not None and not leader["heard"]:
        text = f"{leader['name']} is silent, and only the primary can hand over"
        raise RequestRefused(f"{text}: nothing was done", hint="flightmode status")


async def costs_of(cluster: Cluster, target: str | None) -> list[str]:
    """What a switchover to that node would cost that is not a row: a sentence for each."""
    try:
        found: dict[str, Any] = (await cluster.best("/consumers", _age)).body
    except InterfaceError:
        # Nodes of an older version do not know.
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


def _age(answer: Answer) -> float:
    return -float(answer.body["heard_wall_s"] or 0.0)
