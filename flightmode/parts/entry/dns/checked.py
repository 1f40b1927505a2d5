"""What all providers share: the deadline, and a fresh look at the records before each change."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

from flightmode.errors import DnsChanged, DnsError, DnsRefused
from flightmode.model.entry import RecordSet
from flightmode.parts.entry.dns.port import DEADLINE_S
from flightmode.parts.entry.dns.records import Place, Record, place_of, record_set

Steps = Iterable[Awaitable[object]]
"""Requests that each make one change.  A generator, so that a failure leaves none unawaited."""


class Api(Protocol):
    """One provider's requests.  `found` is what `find` has just returned."""

    async def find(self, place: Place) -> Sequence[Record]:
        """Return the name's records of that type, and its CNAME.  Other types may be among them."""

    def add(self, place: Place, found: Sequence[Record], value: str | None, ttl_s: int) -> Steps:
        """Add the value, unless it is None, and give all values this TTL."""

    def remove(self, place: Place, found: Sequence[Record], doomed: Sequence[Record]) -> Steps:
        """Remove the records that hold one value."""


@dataclass(frozen=True, slots=True)
class Checked:
    """A `Provider` made of an `Api`."""

    api: Api
    zones: tuple[str, ...]
    deadline_s: float = DEADLINE_S

    async def read(self, name: str, kind: str) -> RecordSet:
        place = place_of(self.zones, name, kind)
        async with self._call():
            return record_set(place, await self._find(place))

    async def add(self, before: RecordSet, value: str, ttl_s: int) -> None:
        place = place_of(self.zones, before.name, before.kind)
        async with self._call():
            found = await self._find(place)
            now = _compared(before, record_set(place, found), {*before.values, value})
            await _take(self.api.add(place, found, None if value in now else value, ttl_s))

    async def remove(self, before: RecordSet, value: str) -> None:
        place = place_of(self.zones, before.name, before.kind)
        async with self._call():
            found = await self._find(place)
            if value in _compared(before, record_set(place, found), {*before.values} - {value}):
                doomed = [each for each in found if each.kind == place.kind and each.value == value]
                await _take(self.api.remove(place, found, doomed))
                await self._check_removal(place, value)

    async def _check_removal(self, place: Place, value: str) -> None:
        """Many providers answer "done" to a delete that has matched nothing."""
        try:
            left = record_set(place, await self._find(place)).values
        except DnsRefused as refusal:
            raise DnsError(f"the removal was sent, but {refusal.message}") from None
        if value in left:
            raise DnsError(f"the provider accepts the removal of {value}, but still lists it")

    async def _find(self, place: Place) -> Sequence[Record]:
        found = await self.api.find(place)
        if any(each.kind == "CNAME" for each in found):
            raise DnsRefused(
                f"{place.name} is a CNAME, so it can't have {place.kind} records: "
                "delete the CNAME at your DNS provider"
            )
        return found

    @asynccontextmanager
    async def _call(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(self.deadline_s):
                yield
        except TimeoutError:
            raise too_late(self.deadline_s) from None
        except (LookupError, TypeError, ValueError, AttributeError) as odd:
            text = f"the DNS provider's answer has an unexpected form ({type(odd).__name__})"
            raise DnsError(text) from None


def too_late(deadline_s: float) -> DnsError:
    """Return the error for a call that has reached its deadline."""
    return DnsError(f"the DNS provider did not answer within {deadline_s:g} s")


def changed(name: str, kind: str) -> DnsChanged:
    """Return the error for a comparison that has failed."""
    return DnsChanged(f"the {kind} records of {name} have changed since they were read")


def _compared(before: RecordSet, now: RecordSet, after: set[str]) -> tuple[str, ...]:
    """Return the current values, if they are those before the change or those after it."""
    if set(now.values) not in (set(before.values), after):
        raise changed(now.name, now.kind)
    return now.values


async def _take(steps: Steps) -> None:
    for done, step in enumerate(steps):
        try:
            await step
        except (DnsRefused, DnsChanged) as refusal:
            if done:
                # These two errors promise that nothing was changed.
                raise DnsError(f"only a part of the change was made: {refusal.message}") from None
            raise
