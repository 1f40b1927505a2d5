"""The audit log of people's requests: a bounded list for the landing report."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

import structlog
from pydantic import Field

from flightmode.api.routes.status import Answer
from flightmode.errors import NotAllowed, StoreError
from flightmode.model.cluster import Request, RequestKind
from flightmode.model.duration import duration
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store

_log = structlog.get_logger("api")

_KEPT: Final = 200
_TRIES: Final = 5
_PAUSE_S: Final = 3600.0
_BETWEEN_S: Final = 6 * 3600.0
"""The time from the start of one deputy's pause to the next,
so at most one hour in six is paused."""


@dataclass(frozen=True, slots=True)
class Deed:
    """One request that was written down."""

    who: str
    what: str
    wall_s: float


@dataclass(frozen=True, slots=True)
class Deeds:
    """One record in etcd, oldest first."""

    deeds: tuple[Deed, ...] = ()


class DeedStatus(Answer):
    """A request that a person made."""

    who: str = Field(
        description="The name on the certificate, or the address from which the token was used."
    )
    what: str
    wall_s: float


async def noted(store: Store, cluster: str, request: Request, wall_s: float) -> None:
    """Add a request to the log.  It is already under way, so a failure is only logged."""
    node = "" if request.node is None else f" {request.node}"
    deed, key = Deed(request.asked_by, f"{request.kind}{node}", wall_s), keys.deeds(cluster)
    try:
        for _ in range(_TRIES):
            entry = (await store.read(key)).entries.get(key)
            before = None if entry is None else codec.load_known(Deeds, entry.value)
            known = () if before is None else before.deeds
            put = Put(key, codec.dump(Deeds((*known, deed)[-_KEPT:])))
            compare = Compare(key, 0 if entry is None else entry.mod_revision)
            if (await store.commit((compare,), (put,))).succeeded:
                return
    except StoreError as failure:
        _log.warning(
            "could not add the request to the history",
            who=deed.who,
            what=deed.what,
            why=failure.message,
        )


async def deeds_of(store: Store, cluster: str) -> tuple[DeedStatus, ...]:
    """Return the log, oldest first.  Raises StoreUnknown."""
    return tuple(
        DeedStatus(who=each.who, what=each.what, wall_s=each.wall_s)
        for each in await _known(store, cluster)
    )


async def _known(store: Store, cluster: str) -> tuple[Deed, ...]:
    key = keys.deeds(cluster)
    entry = (await store.read(key)).entries.get(key)
    found = None if entry is None else codec.load_known(Deeds, entry.value)
    return () if found is None else found.deeds


@dataclass(frozen=True, slots=True)
class PauseLimit:
    """Limits the pauses of all deputies together, because no standby takes over during a pause."""

    deputies: Collection[str]
    owner: str
    """The person to call for a longer pause."""

    async def check(self, store: Store, cluster: str, for_s: float, wall_s: float) -> None:
        """Check that a deputy may pause now.  Raises NotAllowed, StoreUnknown."""
        if for_s > _PAUSE_S:
            raise NotAllowed("a deputy may pause for at most an hour")
        for each in reversed(await _known(store, cluster)):
            if each.what != RequestKind.PAUSE or each.who not in self.deputies:
                continue
            again_s = each.wall_s + _BETWEEN_S
            if wall_s < again_s:
                at = datetime.fromtimestamp(again_s, UTC).strftime("%H:%M UTC")
                text = (
                    f"deputies may pause failovers once in six hours, and {each.who} did so "
                    f"{duration(wall_s - each.wall_s)} ago. The next pause is allowed at {at}, in "
                    f"{duration(again_s - wall_s)}. If it can't wait, call {self.owner}"
                )
                raise NotAllowed(text, hint="flightmode pause --help")
            return
