"""Dynamic updates (RFC 2136), signed with a TSIG key.  Prerequisites make each one atomic."""

from collections.abc import Sequence
from dataclasses import dataclass

import dns.message
import dns.name
import dns.rcode
import dns.tsig
import dns.update

from flightmode.errors import DnsError
from flightmode.parts.entry.dns.checked import Steps, changed
from flightmode.parts.entry.dns.credentials import TsigKey
from flightmode.parts.entry.dns.records import Place, Record, quoted
from flightmode.parts.entry.dns.wire import exchange, records_in


@dataclass(frozen=True, slots=True)
class Rfc2136:
    """The `Api` of a primary name server, such as Knot, BIND or PowerDNS."""

    server: str
    port: int
    key: TsigKey

    async def find(self, place: Place) -> Sequence[Record]:
        query = dns.message.make_query(place.name, place.kind, flags=0)
        found = records_in(await self._send(query), place, self.server)
        if not found:
            return ()
        # An answer from a wildcard looks like the name's own records.  A prerequisite can tell.
        update = dns.update.UpdateMessage(place.zone)
        update.present(dns.name.from_text(place.name))
        return found if await self._holds(update, place) else ()

    def add(self, place: Place, found: Sequence[Record], value: str | None, ttl_s: int) -> Steps:
        name, update = dns.name.from_text(place.name), _guarded(place, found)
        # Servers differ in what they do with a new TTL for a record that they have.
        update.delete(name, place.kind)
        for each in found:
            update.add(name, ttl_s, each.handle)
        if value is not None:
            update.add(name, ttl_s, place.kind, quoted(place.kind, value))
        yield self._change(update, place)

    def remove(self, place: Place, found: Sequence[Record], doomed: Sequence[Record]) -> Steps:
        update = _guarded(place, found)
        update.delete(dns.name.from_text(place.name), *(each.handle for each in doomed))
        yield self._change(update, place)

    async def _change(self, update: dns.update.UpdateMessage, place: Place) -> None:
        if not await self._holds(update, place):
            raise changed(place.name, place.kind)

    async def _holds(self, update: dns.update.UpdateMessage, place: Place) -> bool:
        """Send an update, and return whether its prerequisites held."""
        code = (await self._send(update)).rcode()
        if code in (dns.rcode.NXDOMAIN, dns.rcode.NXRRSET, dns.rcode.YXRRSET):
            return False
        if code != dns.rcode.NOERROR:
            said = dns.rcode.to_text(code)
            raise DnsError(f"the DNS server {self.server} answers {said} for {place.name}")
        return True

    async def _send(self, message: dns.message.Message) -> dns.message.Message:
        message.use_tsig(dns.tsig.Key(self.key.name, self.key.secret, self.key.algorithm))
        return await exchange(message, self.server, self.port)


def _guarded(place: Place, found: Sequence[Record]) -> dns.update.UpdateMessage:
    """Begin an update that the server only applies while it has exactly these records."""
    name, update = dns.name.from_text(place.name), dns.update.UpdateMessage(place.zone)
    if found:
        update.present(name, *(each.handle for each in found))
    else:
        update.absent(name, place.kind)
        # Beside a CNAME, a server would drop the new record and report success.
        update.absent(name, "CNAME")
    return update
