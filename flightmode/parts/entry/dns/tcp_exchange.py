"""Sends one DNS message over TCP, and checks the answer."""

import asyncio
import os

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import dns.tsig

from flightmode.errors import DnsError, DnsRefused
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation


async def exchange_message(message: dns.message.Message, server: str, port: int) -> dns.message.Message:
    """Return the server's answer.  The caller sets the deadline.

    The answer to a signed message must be signed too.  Raises DnsRefused or DnsError.
    """
    who = f"the DNS server {server}"
    try:
        answer = _decode_response(await _send_over_tcp(message.to_wire(), server, port), message)
    except (OSError, EOFError) as failure:
        number = getattr(failure, "errno", None)
        why = os.strerror(number) if number else "it closed the connection"
        raise DnsError(f"{who} does not answer on TCP port {port}: {why}") from None
    except dns.tsig.PeerBadTime:
        raise DnsRefused(f"the clocks of this node and of {who} differ by minutes") from None
    except dns.tsig.PeerError:
        raise DnsRefused(f"{who} refuses the TSIG key in the secret `dns`") from None
    except dns.exception.DNSException as wrong:
        raise DnsError(f"the answer of {who} is not valid ({type(wrong).__name__})") from None
    if not message.is_response(answer):
        raise DnsError(f"{who} has answered another question")
    if answer.rcode() in (dns.rcode.REFUSED, dns.rcode.NOTAUTH, dns.rcode.NOTZONE):
        name = message.question[0].name.to_text(omit_final_dot=True)
        raise DnsRefused(
            f"{who} answers {dns.rcode.to_text(answer.rcode())} for {name}: "
            "it lacks the zone, or does not allow this request"
        )
    if message.keyring is not None and not answer.had_tsig:
        raise DnsError(f"{who} answers {dns.rcode.to_text(answer.rcode())} without a signature")
    return answer


def extract_records(answer: dns.message.Message, place: RecordLocation, server: str) -> list[DnsRecord]:
    """Return the name's records in the answer to a query.

    Only a server that is authoritative for the name can say that there are none.
    """
    if answer.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        code = dns.rcode.to_text(answer.rcode())
        raise DnsError(f"the DNS server {server} answers {code} for {place.name}")
    if not answer.flags & dns.flags.AA:
        raise DnsRefused(f"the DNS server {server} is not authoritative for {place.name}")
    if answer.flags & dns.flags.TC:
        raise DnsError(f"the DNS server {server} has cut its answer for {place.name} short")
    return [
        DnsRecord(dns.rdatatype.to_text(rrset.rdtype), record.to_text(), rrset.ttl, record)
        for rrset in answer.answer
        if rrset.name == dns.name.from_text(place.name)
        for record in rrset
    ]


def _decode_response(wire: bytes, asked: dns.message.Message) -> dns.message.Message:
    try:
        return dns.message.from_wire(wire, keyring=asked.keyring, request_mac=asked.mac)
    except dns.exception.FormError:
        # Servers don't sign some refusals.  Without a key, only an unsigned answer can be read.
        return dns.message.from_wire(wire)


async def _send_over_tcp(wire: bytes, server: str, port: int) -> bytes:
    # dnspython's own transports would load its code for HTTPS and QUIC into the steward.
    reader, writer = await asyncio.open_connection(server, port)
    try:
        writer.write(len(wire).to_bytes(2) + wire)
        return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    finally:
        writer.transport.abort()
