"""Proves domains to the authority by TXT records (DNS-01).  A wildcard has no other proof.

`example.org` and `*.example.org` share one name, and other programs may use it too.  So this adds
and removes single values, and only its own.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.errors import DnsError
from flightmode.model.web.entry import ChallengeRecord, DnsDutyState, EntrySite, longest_matching_zone, strip_wildcard
from flightmode.parts.entry.dns.port import DnsProvider, NameServer, NameServers
from flightmode.parts.entry.dns.record_types import locate_in_zone
from flightmode.steward.loop import StewardClocks

WITHIN_S: Final = 300.0
_PAUSE_S: Final = 2.0
_PREFIX: Final = "_acme-challenge."


@dataclass(frozen=True, slots=True)
class DnsChallenge:
    """Adds and removes the authority's TXT records."""

    site: EntrySite
    domains: tuple[str, ...]
    """Those of the order."""
    zones: tuple[str, ...]
    provider: DnsProvider
    name_servers: Callable[[], NameServers]
    """Called for each order, so that an idle steward does not load dnspython."""
    clocks: StewardClocks
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep

    async def find_obstacle(self, _thumbprint: str, ledger: DnsDutyState, _wall_s: float) -> str:
        """Return why a validation could fail or do harm, or ""."""
        for domain in self.domains:
            # A wildcard no longer answers for a name that has a record below it.
            if not any(records.name == domain and records.values for records in ledger.records):
                return (
                    f"{domain} has no addresses in DNS yet. Flightmode adds them when an entry is "
                    "healthy: look at `flightmode entry`"
                )
        try:
            for domain in dict.fromkeys(map(strip_wildcard, self.domains)):
                await self.provider.read_records(f"{_PREFIX}{domain}", "TXT")
        except DnsError as failure:
            return f"the authority's TXT record can't be written: {failure.message}"
        return ""

    async def publish_records(self, records: Sequence[ChallengeRecord]) -> None:
        """Add the records, and wait until the authority would find them.  Raises DnsError."""
        if not records:
            return
        assert self.site.ttl_s is not None
        for record in records:
            before = await self.provider.read_records(record.name, "TXT")
            if record.value not in before.values:
                await self.provider.add_record(before, record.value, self.site.ttl_s)
        added_s = self.clocks.now_s()
        name_servers = self.name_servers()
        for record in records:
            for server in await name_servers.find_for_zone(locate_in_zone(self.zones, record.name, "TXT").zone):
                await self._await_record(name_servers, server, record, added_s + WITHIN_S)
        # A provider's server is many machines behind one address, and we have asked only one.
        await self.sleep(max(added_s + self.site.publish_s - self.clocks.now_s(), 0.0))

    async def remove_records(self, records: Sequence[ChallengeRecord]) -> None:
        """Remove the records.  Raises DnsError."""
        for record in records:
            # Nothing can be done in a zone that flightmode.toml no longer lists.  And the witness
            # can write this list in etcd, but must not get at other records, such as SPF.
            if longest_matching_zone(self.zones, record.name) is None or not record.name.startswith(_PREFIX):
                continue
            before = await self.provider.read_records(record.name, "TXT")
            if record.value in before.values:
                await self.provider.remove_record(before, record.value)

    async def _await_record(
        self, name_servers: NameServers, server: NameServer, record: ChallengeRecord, until_s: float
    ) -> None:
        """Wait for the value itself: a wildcard or an earlier order may answer with others."""
        while True:
            try:
                if record.value in (await name_servers.query_records(server, record.name, "TXT")).values:
                    return
                why = (
                    f"{server.name} lacks the TXT record {record.name} after {WITHIN_S:g} s. Check "
                    "that the domain's NS records name the provider of [entry.dns]"
                )
            except DnsError as failure:
                why = failure.message
            if self.clocks.now_s() >= until_s:
                raise DnsError(why)
            await self.sleep(_PAUSE_S)
