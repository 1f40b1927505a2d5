"""Dynamic updates (RFC 2136), signed with a TSIG key.  Prerequisites make each one atomic."""

from collections.abc import Sequence
from dataclasses import dataclass

import dns.message
import dns.name
import dns.rcode
import dns.tsig
import dns.update

from flightmode.errors import DnsError
from flightmode.parts.entry.dns.providers.credentials import TsigKey
from flightmode.parts.entry.dns.providers.safety_wrapper import Steps, records_changed_error
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation, to_zone_file_value
from flightmode.parts.entry.dns.tcp_exchange import exchange_message, extract_records


@dataclass(frozen=True, slots=True)
class Rfc2136Api:
    """The `DnsProviderApi` of a primary name server, such as Knot, BIND or PowerDNS."""

    server: str
    port: int
    key: TsigKey

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        query = dns.message.make_query(place.name, place.kind, flags=0)
        records = extract_records(await self._send_signed(query), place, self.server)
        if not records:
            return ()
        # An answer from a wildcard looks like the name's own records.  A prerequisite can tell.
        update = dns.update.UpdateMessage(place.zone)
        update.present(dns.name.from_text(place.name))
        return records if await self._try_update(update, place) else ()

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        name = dns.name.from_text(place.name)
        update = _build_conditional_update(place, existing)
        # Servers differ in what they do with a new TTL for a record that they have.
        update.delete(name, place.kind)
        for record in existing:
            update.add(name, ttl_s, record.handle)
        if value is not None:
            update.add(name, ttl_s, place.kind, to_zone_file_value(place.kind, value))
        yield self._apply_update(update, place)

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        update = _build_conditional_update(place, existing)
        update.delete(dns.name.from_text(place.name), *(record.handle for record in doomed))
        yield self._apply_update(update, place)

    async def _apply_update(self, update: dns.update.UpdateMessage, place: RecordLocation) -> None:
        if not await self._try_update(update, place):
            raise records_changed_error(place.name, place.kind)

    async def _try_update(self, update: dns.update.UpdateMessage, place: RecordLocation) -> bool:
        """Send an update, and return whether its prerequisites held."""
        code = (await self._send_signed(update)).rcode()
        if code in (dns.rcode.NXDOMAIN, dns.rcode.NXRRSET, dns.rcode.YXRRSET):
            return False
        if code != dns.rcode.NOERROR:
            code_name = dns.rcode.to_text(code)
            raise DnsError(f"the DNS server {self.server} answers {code_name} for {place.name}")
        return True

    async def _send_signed(self, message: dns.message.Message) -> dns.message.Message:
        message.use_tsig(dns.tsig.Key(self.key.name, self.key.secret, self.key.algorithm))
        return await exchange_message(message, self.server, self.port)


def _build_conditional_update(place: RecordLocation, existing: Sequence[DnsRecord]) -> dns.update.UpdateMessage:
    """Begin an update that the server only applies while it has exactly these records."""
    name = dns.name.from_text(place.name)
    update = dns.update.UpdateMessage(place.zone)
    if existing:
        update.present(name, *(record.handle for record in existing))
    else:
        update.absent(name, place.kind)
        # Beside a CNAME, a server would drop the new record and report success.
        update.absent(name, "CNAME")
    return update
