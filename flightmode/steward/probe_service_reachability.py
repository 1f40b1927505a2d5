"""The duty `proofs`: each node tries the outside services that only a duty's holder uses."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

import structlog

from flightmode.errors import FlightmodeError
from flightmode.model.monitoring.external_service_probes import (
    InconclusiveProof,
    NodeProofs,
    PartialProof,
    ServiceProof,
)
from flightmode.model.text.printable import escape_unprintable
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import TICK_S, StewardClocks
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

_log = structlog.get_logger("steward.proofs")

NAME: Final = "proofs"
WITHIN_S: Final = 60.0
_MOST_CHARACTERS: Final = 300

Prove = Callable[[DutyContext], Awaitable[InconclusiveProof | PartialProof | None]]
"""Tries a service, and sends nothing to a person.  Raises FlightmodeError or OSError."""


@dataclass(frozen=True, slots=True)
class RequiredService:
    """A service that this node must be able to use."""

    words: str
    """What the node must be able to do, in words that follow "can"."""
    every_s: float
    prove: Prove


class ServiceProver:
    """Tries one node's needs, and publishes the results."""

    def __init__(
        self, me: str, cluster: str, store: Store, needs: Sequence[RequiredService], clocks: StewardClocks
    ) -> None:
        self._me, self._key, self._store = me, keys.service_proof(cluster, me), store
        self._needs, self._clocks = needs, clocks
        self._proofs: dict[str, ServiceProof] | None = None
        self._tried_s: dict[str, float] = {}
        self._published: NodeProofs | None = None

    def build_duty(self) -> Duty:
        return Duty(NAME, DutyPlacement.EVERYWHERE, TICK_S - 1, self.work)

    async def work(self, context: DutyContext) -> None:
        """Try the needs that are due.  Raises StoreError, and the next round publishes again."""
        if self._proofs is None:
            self._proofs = await self._load_previous_proofs()
        proofs, now_s = self._proofs, self._clocks.now_s()
        due = [
            each
            for each in self._needs
            if now_s - self._tried_s.get(each.words, -1e18) >= proofs[each.words].retry_delay_s
        ]
        problems = await asyncio.gather(*(_probe_service(each, context) for each in due))
        for need, problem in zip(due, problems, strict=True):
            proofs[need.words] = proofs[need.words].record_attempt(problem, self._clocks.wall_s())
            self._tried_s[need.words] = self._clocks.now_s()
        record = NodeProofs(self._me, tuple(proofs.values()))
        if record != self._published:
            await self._store.commit((), (Put(self._key, codec.dump(record)),))
            self._published = record

    async def _load_previous_proofs(self) -> dict[str, ServiceProof]:
        """Continue from the last record, so that a restart neither hides nor invents a failure."""
        stored = codec.load_from_snapshot(NodeProofs, await self._store.read(self._key), self._key)
        known = {each.need: each for each in stored.proofs} if stored else {}
        new = (ServiceProof(each.words, each.every_s) for each in self._needs)
        return {x.need: replace(known.get(x.need, x), every_s=x.every_s) for x in new}


async def _probe_service(need: RequiredService, context: DutyContext) -> str | InconclusiveProof | PartialProof:
    """Return why the try has failed or shown nothing, or ""."""
    try:
        async with asyncio.timeout(WITHIN_S):
            result = await need.prove(context)
    except FlightmodeError as failure:
        problem = failure.message
    except TimeoutError:
        problem = "the try did not end in time"
    except OSError as failure:
        problem = str(failure) or type(failure).__name__
    except Exception as failure:
        # One faulty proof must not keep the others from being published.
        _log.exception("internal error in a proof", need=need.words)
        problem = f"internal error: {type(failure).__name__}"
    else:
        return result if isinstance(result, InconclusiveProof | PartialProof) else ""
    _log.warning("a proof has failed", need=need.words, why=problem)
    return escape_unprintable(" ".join(problem.split()))[:_MOST_CHARACTERS]
