"""Dynamic updates and reading back, against real Knot and against servers that misbehave."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import dns.asyncresolver
import dns.flags
import dns.message
import dns.rcode
import dns.tsig
import pytest

from bench.harness.ports import free_port
from chaos.knot import ZONE, Knot, real_knot
from flightmode.config import parse_config
from flightmode.errors import DnsChanged, DnsError, DnsRefused
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.authoritative_servers import AuthoritativeServers
from flightmode.parts.entry.dns.port import NameServer
from flightmode.parts.entry.dns.providers.build import probe_dns_provider
from flightmode.parts.entry.dns.providers.credentials import TsigKey, parse_tsig_key
from flightmode.parts.entry.dns.providers.rfc2136 import Rfc2136Api
from flightmode.parts.entry.dns.providers.safety_wrapper import CheckedDnsProvider
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation
from flightmode.pki import write_private
from tests.contract.dns_services import silent
from tests.unit.operations.people_setup import TOML
from tests.wait import WAIT_S

RECORDS = (
    "@ 3600 NS lost",
    "shop 300 A 192.0.2.1",
    "race 60 A 192.0.2.1",
    "race 60 A 192.0.2.2",
    'split 60 TXT "one " "\\"two\\""',
    "*.any 60 A 192.0.2.9",
    "*.alias 60 CNAME shop",
    "away 60 NS ns.other.test.",
)
KEY = TsigKey("hmac-sha256", "key", b"secret")


@pytest.fixture(scope="module")
def knot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Knot]:
    with real_knot(tmp_path_factory.mktemp("knot"), free_port(), records=RECORDS) as one:
        yield one


def provider_of(knot: Knot, kind: type[Rfc2136Api] = Rfc2136Api) -> CheckedDnsProvider:
    return CheckedDnsProvider(kind(knot.address, knot.port, parse_tsig_key(knot.secret)), (ZONE,), WAIT_S)


async def test_the_server_refuses_a_change_that_another_has_overtaken(knot: Knot) -> None:
    other = provider_of(knot)

    class Overtaken(Rfc2136Api):
        async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
            found, now = (
                await super().find_records(place),
                await other.read_records(place.name, "A"),
            )
            await (other.remove_record(now, "192.0.2.2") if found else other.add_record(now, "192.0.2.2", 60))
            return found

    late = provider_of(knot, Overtaken)
    with pytest.raises(DnsChanged):
        await late.remove_record(await other.read_records(f"race.{ZONE}", "A"), "192.0.2.1")
    assert knot.lookup(f"race.{ZONE}") == (("192.0.2.1",), 60)
    with pytest.raises(DnsChanged):
        await late.add_record(DnsRecordSet(f"new.{ZONE}", "A"), "192.0.2.1", 60)
    assert knot.lookup(f"new.{ZONE}") == (("192.0.2.2",), 60)


@pytest.mark.parametrize("name", [f"x.any.{ZONE}", f"x.alias.{ZONE}"])
async def test_an_answer_from_a_wildcard_is_not_a_record_of_the_name(knot: Knot, name: str) -> None:
    provider = provider_of(knot)
    assert await provider.read_records(name, "A") == DnsRecordSet(name, "A")
    await provider.add_record(DnsRecordSet(name, "A"), "192.0.2.3", 60)
    assert knot.lookup(name) == (("192.0.2.3",), 60)


async def test_a_text_in_several_strings_is_one_value_and_stays_as_it_is(knot: Knot) -> None:
    provider = provider_of(knot)
    before = await provider.read_records(f"split.{ZONE}", "TXT")
    assert before.values == ('one "two"',)
    await provider.add_record(before, 'a "b" \\', 60)
    assert knot.lookup(before.name, "TXT")[0] == ('"a \\"b\\" \\\\"', '"one " "\\"two\\""')


async def test_a_referral_and_an_unknown_key_are_refusals(knot: Knot) -> None:
    with pytest.raises(DnsRefused, match="not authoritative"):
        await provider_of(knot).read_records(f"shop.away.{ZONE}", "A")
    with pytest.raises(DnsRefused, match="TSIG key"):
        await CheckedDnsProvider(Rfc2136Api(knot.address, knot.port, KEY), (ZONE,)).read_records(ZONE, "A")


@asynccontextmanager
async def answering(spoil: Callable[[dns.message.Message], object]) -> AsyncIterator[int]:
    """Answer each query with a signed "no records", after `spoil` has changed that answer."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        wire = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        query = dns.message.from_wire(wire, keyring=dns.tsig.Key(KEY.name, KEY.secret))
        answer = dns.message.make_response(query)
        answer.flags |= dns.flags.AA
        spoil(answer)
        writer.write(answer.to_wire(prepend_length=True))
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


SPOILED = {
    "SERVFAIL": lambda answer: answer.set_rcode(dns.rcode.SERVFAIL),
    "REFUSED": lambda answer: answer.set_rcode(dns.rcode.REFUSED),
    "without a signature": lambda answer: setattr(answer, "tsig", None),
    "BadSignature": lambda answer: answer.use_tsig(dns.tsig.Key(KEY.name, b"another")),
    "another question": lambda answer: setattr(answer, "id", answer.id ^ 1),
    "cut its answer": lambda answer: setattr(answer, "flags", answer.flags | dns.flags.TC),
}


@pytest.mark.parametrize("words", SPOILED)
async def test_a_bad_answer_never_means_that_there_are_no_records(words: str) -> None:
    async with answering(SPOILED[words]) as port:
        with pytest.raises(DnsError, match=words) as failure:
            await CheckedDnsProvider(Rfc2136Api("127.0.0.1", port, KEY), (ZONE,), WAIT_S).read_records(ZONE, "A")
    assert isinstance(failure.value, DnsRefused) == (words == "REFUSED")


async def test_an_update_that_fails_is_not_reported_as_done() -> None:
    def spoil(answer: dns.message.Message) -> None:
        answer.set_rcode(dns.rcode.SERVFAIL if answer.opcode() else dns.rcode.NOERROR)

    async with answering(spoil) as port:
        provider = CheckedDnsProvider(Rfc2136Api("127.0.0.1", port, KEY), (ZONE,), WAIT_S)
        with pytest.raises(DnsError, match="SERVFAIL"):
            await provider.add_record(DnsRecordSet(ZONE, "A"), "192.0.2.1", 60)


async def test_the_servers_of_a_zone_are_found_and_read(knot: Knot) -> None:
    resolver = dns.asyncresolver.Resolver(configure=False)
    resolver.port, resolver.lifetime = knot.port, WAIT_S
    resolver.nameservers = [knot.address]
    asked = AuthoritativeServers((), knot.port, resolver, WAIT_S)
    lost, server = await asked.find_for_zone(ZONE)
    assert server == NameServer(f"ns.{ZONE}", ("127.0.0.1",))
    shop = DnsRecordSet(f"shop.{ZONE}", "A", ("192.0.2.1",), 300)
    assert await asked.query_records(server, shop.name, "A") == shop
    assert await asked.query_records(server, f"none.{ZONE}", "A") == DnsRecordSet(f"none.{ZONE}", "A")
    with pytest.raises(DnsError, match=r"no address of lost\.example\.test"):
        await asked.query_records(lost, shop.name, "A")
    with pytest.raises(DnsError, match="has no name servers"):
        await asked.find_for_zone(shop.name)
    # Nothing listens on the first address.
    assert await asked.query_records(NameServer("ns", ("127.0.0.2", "127.0.0.1")), shop.name, "A") == shop
    assert await replace(asked, given=("::1",)).find_for_zone(ZONE) == (NameServer("::1", ("::1",)),)


async def test_a_silent_name_server_is_an_error() -> None:
    with silent() as listener:
        asked = AuthoritativeServers(port=listener.getsockname()[1], answers_s=0.01)
        with pytest.raises(DnsError, match="does not answer"):
            await asked.query_records(NameServer("ns", ("127.0.0.1",)), ZONE, "A")


@pytest.mark.slow
async def test_a_node_s_proof_tries_its_own_secret(knot: Knot, tmp_path: Path) -> None:
    settings = f'provider = "rfc2136", zones = ["{ZONE}"], server = "{knot.address}"'
    entry = f'[entry]\ndomains = ["shop.{ZONE}"]\nmachines = ["ams"]\ncertificate = "own"\n'
    entry += f'addresses.ams = ["127.0.0.1"]\ndns = {{ {settings}, port = {knot.port} }}\n'
    config = parse_config(TOML + entry, base=tmp_path)
    with pytest.raises(DnsError, match="dns"):
        await probe_dns_provider(config, tmp_path, f"shop.{ZONE}")
    write_private(tmp_path / "dns", knot.secret.rpartition(":")[0] + ":d3Jvbmc=")
    with pytest.raises(DnsError, match="key"):
        await probe_dns_provider(config, tmp_path, f"shop.{ZONE}")
    write_private(tmp_path / "dns", knot.secret)
    await probe_dns_provider(config, tmp_path, f"shop.{ZONE}")
