"""Serves one request to the fault runner.  A real host and the demo share this code.

The runner has more rights than its caller.  So nothing of a request reaches a command or a path,
apart from a checked number of seconds.
"""

import asyncio
import json
import sys
import time
from collections.abc import Callable
from typing import Final, Protocol

from flightmode.errors import FaultRefused, FaultUnknown
from flightmode.model.drills.drill_fault import DRILL_ID, LONGEST_S, DrillFaultKind, FaultOrder, Obstacles
from flightmode.parts.drills.fault.ledger import FaultLedger

LONGEST_LINE: Final = 512
_HEARS_WITHIN_S: Final = 10.0
_LOOKS_EVERY_S: Final = 0.1
_UNREADABLE: Final = "its fault runner can't read the request"

Answer = dict[str, object]


class FaultTarget(Protocol):
    """The machine that suffers the faults."""

    async def find_obstacles(self) -> Obstacles:
        """The faults that it can't make now, and why."""

    async def begin_fault(self, order: FaultOrder) -> None:
        """Make the fault.  Raises FaultRefused if nothing was touched, or else FaultUnknown."""

    async def undo_fault(self, order: FaultOrder) -> None:
        """Undo whatever `begin_fault` has done, even if that has failed halfway."""


async def serve_request(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: FaultTarget, ledger: FaultLedger
) -> None:
    """Answer one line.  If it orders a fault, return when that is over.

    A caller that hangs up changes nothing: most faults kill it.
    """

    def tell(answer: Answer) -> None:
        if not writer.is_closing():
            writer.write(json.dumps(answer).encode() + b"\n")
            writer.close()

    try:
        async with asyncio.timeout(_HEARS_WITHIN_S):
            asked = json.loads(await reader.readline())
    except ValueError, OSError, RecursionError:
        asked = None
    try:
        await _dispatch_request(asked, target, ledger, tell)
    except FaultRefused as refusal:
        _log_event("refused a request", why=refusal.message)
        tell({"refused": refusal.message})
    except (FaultUnknown, OSError) as failure:
        why = failure.message if isinstance(failure, FaultUnknown) else str(failure)
        _log_event("has failed", why=why)
        tell({"failed": f"its fault runner has failed: {why}"})


async def _dispatch_request(
    asked: object, target: FaultTarget, ledger: FaultLedger, tell: Callable[[Answer], None]
) -> None:
    match asked:
        case {"do": "look"}:
            of_all = dict.fromkeys(DrillFaultKind, why) if (why := ledger.find_obstacle()) else {}
            tell({"obstacles": {**of_all, **await target.find_obstacles()}})
        case {"do": "end", "id": str(drill_id)} if DRILL_ID.fullmatch(drill_id):
            ledger.mark_ended(drill_id)
            tell({})
        case {"do": "make", "fault": str(name), "id": str(drill_id), "seconds": seconds}:
            await _run_fault(_parse_fault_order(name, drill_id, seconds), target, ledger, tell)
        case _:
            raise FaultRefused(_UNREADABLE)


def _parse_fault_order(name: str, drill_id: str, seconds: object) -> FaultOrder:
    if name not in set(DrillFaultKind):
        raise FaultRefused(f"its fault runner knows only these faults: {', '.join(DrillFaultKind)}")
    if not DRILL_ID.fullmatch(drill_id):
        raise FaultRefused(_UNREADABLE)
    if type(seconds) is not int or not 1 <= seconds <= LONGEST_S:
        raise FaultRefused(f"a fault lasts from 1 to {LONGEST_S} whole seconds")
    return FaultOrder(DrillFaultKind(name), drill_id, seconds)


async def _run_fault(
    order: FaultOrder, target: FaultTarget, ledger: FaultLedger, tell: Callable[[Answer], None]
) -> None:
    if not ledger.has_drill(order.drill_id) and (why := (await target.find_obstacles()).get(order.fault)):
        raise FaultRefused(why)
    with ledger.claim_fault(order.drill_id) as is_new:
        if not is_new:
            tell({"made": False})
            return
        _log_event("begins a fault", fault=order.fault, drill=order.drill_id, seconds=order.seconds)
        ends_s = time.monotonic() + (0 if order.fault is DrillFaultKind.PRIMARY else order.seconds)
        try:
            await target.begin_fault(order)
            tell({"made": True})
            while (left_s := ends_s - time.monotonic()) > 0:
                if ledger.has_ended(order.drill_id):
                    break
                await asyncio.sleep(min(left_s, _LOOKS_EVERY_S))
        finally:
            _log_event("ends a fault", fault=order.fault, drill=order.drill_id)
            await target.undo_fault(order)


def _log_event(what: str, **facts: object) -> None:
    print(json.dumps({"event": f"the fault runner {what}", **facts}), file=sys.stderr, flush=True)
