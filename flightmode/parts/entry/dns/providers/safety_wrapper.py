"""What all providers share: the deadline, and a fresh read of the records before each change."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

from flightmode.errors import DnsChanged, DnsError, DnsRefused
from flightmode.model.web import cloudflare
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.port import CHANGE_DEADLINE_S, DEADLINE_S
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation, build_record_set, locate_in_zone

Steps = Iterable[Awaitable[object]]
"""Requests that each make one change.  A generator, so that a failure leaves none unawaited."""


class DnsProviderApi(Protocol):
    """One provider's requests.  `existing` is what `find_records` has just returned."""

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        """Return the name's records of that type, and its CNAME.  Other types may be among them."""

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        """Add the value, unless it is None, and give all values this TTL."""

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        """Remove the records that hold one value."""


@dataclass(frozen=True, slots=True)
class CheckedDnsProvider:
    """A `DnsProvider` made of a `DnsProviderApi`."""

    api: DnsProviderApi
    zones: tuple[str, ...]
    deadline_s: float = DEADLINE_S
    change_deadline_s: float = CHANGE_DEADLINE_S

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        place = locate_in_zone(self.zones, name, kind)
        async with self._deadline_guard(self.deadline_s):
            return build_record_set(place, await self._find_unless_cname(place))

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        place = locate_in_zone(self.zones, before.name, before.kind)
        async with self._deadline_guard(self.change_deadline_s):
            existing = await self._find_unless_cname(place)
            current = _require_expected_values(before, build_record_set(place, existing), {*before.values, value})
            await _run_steps(self.api.add_value(place, existing, None if value in current else value, ttl_s))

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        place = locate_in_zone(self.zones, before.name, before.kind)
        async with self._deadline_guard(self.change_deadline_s):
            existing = await self._find_unless_cname(place)
            if value in _require_expected_values(before, build_record_set(place, existing), {*before.values} - {value}):
                doomed = [record for record in existing if record.kind == place.kind and record.value == value]
                await _run_steps(self.api.remove_records(place, existing, doomed))
                await self._check_removal(place, value)

    async def _check_removal(self, place: RecordLocation, value: str) -> None:
        """Many providers answer "done" to a delete that has matched nothing."""
        try:
            left = build_record_set(place, await self._find_unless_cname(place)).values
        except DnsRefused as refusal:
            raise DnsError(f"the removal was sent, but {refusal.message}") from None
        if value in left:
            raise DnsError(f"the provider accepts the removal of {value}, but still lists it")

    async def _find_unless_cname(self, place: RecordLocation) -> Sequence[DnsRecord]:
        records = await self.api.find_records(place)
        targets = [record.content.lower().rstrip(".") for record in records if record.kind == "CNAME"]
        if any(target.endswith(cloudflare.CNAME_SUFFIX) for target in targets):
            raise DnsRefused(
                f"{place.name} is a CNAME for Cloudflare's proxy, so the entries' addresses belong in Cloudflare's "
                'records: set entry.dns.provider = "cloudflare"'
            )
        if targets:
            raise DnsRefused(
                f"{place.name} is a CNAME, so it can't have {place.kind} records: delete the CNAME at your DNS provider"
            )
        return records

    @asynccontextmanager
    async def _deadline_guard(self, deadline_s: float) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(deadline_s):
                yield
        except TimeoutError:
            raise deadline_error(deadline_s) from None
        except (LookupError, TypeError, ValueError, AttributeError) as odd:
            text = f"the DNS provider's answer has an unexpected form ({type(odd).__name__})"
            raise DnsError(text) from None


def deadline_error(deadline_s: float) -> DnsError:
    """Return the error for a call that has reached its deadline."""
    return DnsError(f"the DNS provider did not answer within {deadline_s:g} s")


def records_changed_error(name: str, kind: str) -> DnsChanged:
    """Return the error for a comparison that has failed."""
    return DnsChanged(f"the {kind} records of {name} have changed since they were read")


def _require_expected_values(before: DnsRecordSet, current: DnsRecordSet, after: set[str]) -> tuple[str, ...]:
    """Return the current values, if they are those before the change or those after it."""
    if set(current.values) not in (set(before.values), after):
        raise records_changed_error(current.name, current.kind)
    return current.values


async def _run_steps(steps: Steps) -> None:
    for done, step in enumerate(steps):
        try:
            await step
        except (DnsRefused, DnsChanged) as refusal:
            if done:
                # These two errors promise that nothing was changed.
                raise DnsError(f"only a part of the change was made: {refusal.message}") from None
            raise
