"""Finds a zone's authoritative servers, and reads records from them, past every cache."""

import asyncio
from dataclasses import dataclass
from typing import Final

import dns.asyncresolver
import dns.exception
import dns.message
import dns.resolver

from flightmode.errors import DnsError
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.port import DEADLINE_S, NameServer
from flightmode.parts.entry.dns.record_types import RecordLocation, build_record_set
from flightmode.parts.entry.dns.tcp_exchange import exchange_message, extract_records

_ANSWERS_S: Final = 5.0
_MOST_ADDRESSES: Final = 2
"""How many addresses of each IP version are tried for one server."""


@dataclass(frozen=True, slots=True)
class AuthoritativeServers:
    """The `NameServers` of real DNS."""

    given: tuple[str, ...] = ()
    """The servers' addresses.  Empty: those of the zone's NS records."""
    port: int = 53
    resolver: dns.asyncresolver.Resolver | None = None
    """Finds the NS records.  None: the resolver of the system."""
    answers_s: float = _ANSWERS_S

    async def find_for_zone(self, zone: str) -> tuple[NameServer, ...]:
        if self.given:
            return tuple(NameServer(address, (address,)) for address in self.given)
        try:
            resolver = self.resolver or dns.asyncresolver.Resolver()
            async with asyncio.timeout(DEADLINE_S):
                listed = await resolver.resolve(f"{zone}.", "NS")
                names = sorted(record.to_text().lower() for record in listed)
                return tuple(await asyncio.gather(*(_resolve_name_server(resolver, name) for name in names)))
        except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
            raise DnsError(f"{zone} has no name servers in DNS: check entry.dns.zones") from None
        except (dns.exception.DNSException, TimeoutError) as failure:
            why = type(failure).__name__
            raise DnsError(f"this node can't look up the name servers of {zone} ({why})") from None

    async def query_records(self, server: NameServer, name: str, kind: str) -> DnsRecordSet:
        place = RecordLocation(name, name, kind)
        failures = []
        for address in server.addresses:
            query = dns.message.make_query(name, kind, flags=0)
            try:
                async with asyncio.timeout(self.answers_s):
                    answer = await exchange_message(query, address, self.port)
                return build_record_set(place, extract_records(answer, place, address))
            except TimeoutError:
                failures.append(DnsError(f"the DNS server {address} does not answer"))
            except DnsError as failure:
                failures.append(failure)
        raise failures[0] if failures else DnsError(f"no address of {server.name} was found")


async def _resolve_name_server(resolver: dns.asyncresolver.Resolver, name: str) -> NameServer:
    """Look up a server's addresses.  If that fails it has none, which `query_records` reports."""
    lookups = (resolver.resolve(name, kind) for kind in ("A", "AAAA"))
    addresses: list[str] = []
    for answer in await asyncio.gather(*lookups, return_exceptions=True):
        if not isinstance(answer, BaseException):
            addresses += sorted(record.to_text() for record in answer)[:_MOST_ADDRESSES]
    return NameServer(name.removesuffix("."), tuple(addresses))
