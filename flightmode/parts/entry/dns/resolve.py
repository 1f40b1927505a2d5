"""Resolves a name as a client does, but without /etc/hosts, which the world doesn't see."""

import asyncio
from collections.abc import Sequence

import dns.asyncresolver
import dns.exception
import dns.resolver

from flightmode.errors import DnsError


async def resolve_addresses(name: str, servers: Sequence[str], port: int, within_s: float) -> tuple[str, ...]:
    """Return the sorted IPv4 and IPv6 addresses.  Without `servers`, it asks the system's.

    Raises DnsError.
    """
    try:
        resolver = dns.asyncresolver.Resolver(configure=not servers)
        if servers:
            resolver.port = port
            resolver.nameservers = list(servers)
        resolver.lifetime = within_s
        by_kind = await asyncio.gather(*(_resolve_values(resolver, name, kind) for kind in ("A", "AAAA")))
    except dns.exception.DNSException as failure:
        check = "entry.dns.name_servers" if servers else "this machine's /etc/resolv.conf"
        raise DnsError(
            f"{name} does not resolve ({type(failure).__name__}). Check the domain's name servers, and {check}"
        ) from None
    return tuple(sorted(address for values in by_kind for address in values))


async def _resolve_values(resolver: dns.asyncresolver.Resolver, name: str, kind: str) -> list[str]:
    try:
        return [record.to_text() for record in await resolver.resolve(f"{name}.", kind)]
    except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
        return []
