"""The TXT records for a wildcard's certificate: there in time, and gone afterwards."""

import asyncio
from dataclasses import replace

import pytest

from flightmode.errors import DnsError, DnsRefused
from flightmode.model.text.time_units import HOUR_S
from flightmode.model.web.entry import (
    CertificateSubject,
    ChallengeRecord,
    DnsDutyState,
    DnsRecordSet,
    EntrySite,
    OpenOrder,
)
from flightmode.parts.entry.certificates.dns_challenge import DnsChallenge
from flightmode.parts.entry.certificates.duty import CertificateDuty
from flightmode.parts.entry.certificates.rules.renewal import IssuedCertificate, build_subject
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.steward.loop import StewardClocks
from tests.unit.parts.entry.certificates import certificate_setup
from tests.unit.parts.entry.dns import trial_setup as zones

ZONE = zones.ZONE
NAME, FOREIGN = f"_acme-challenge.{ZONE}", "of another program"
SITE = EntrySite((f"*.{ZONE}", ZONE, f"www.{ZONE}"), (), ttl_s=60, publish_s=60)
SUBJECT = build_subject("https://acme.test/dir", SITE.domains)
LEDGER = DnsDutyState(records=tuple(DnsRecordSet(each, "A", ("192.0.2.1",)) for each in SITE.domains))


class Bed:
    """An authority that notes when it is asked to validate, and what DNS has then."""

    def __init__(self) -> None:
        self.world, self.zone = certificate_setup.World(), zones.World()
        self.zone.texts[NAME] = (FOREIGN,)
        self.validations: list[tuple[float, int]] = []
        self.interrupts = False
        clocks, servers = (
            StewardClocks(lambda: self.zone.now_s, lambda: 0.0),
            zones.Servers(self.zone),
        )
        self.dns = DnsChallenge(SITE, SUBJECT.domains, (ZONE,), self.zone, lambda: servers, clocks, self.zone.sleep)

    async def run(self, subject: CertificateSubject = SUBJECT) -> None:
        """Let a new holder of the duty work for two rounds."""
        bed, world = self, self.world

        class Authority(certificate_setup.Authority):
            async def finish(self, account_key: str, order: OpenOrder) -> tuple[str, IssuedCertificate]:
                if bed.interrupts:
                    raise asyncio.CancelledError
                bed.validations.append((bed.zone.now_s, len(bed.zone.texts[NAME])))
                return await super().finish(account_key, order)

        world.wall_s += HOUR_S
        records = EntryRecords(world.etcd, "main")
        clocks = StewardClocks(lambda: world.wall_s, lambda: world.wall_s)
        authority = Authority(world, subject)
        duty = CertificateDuty(records, subject, authority, world._obstacle, clocks, self.dns)
        await world.run(duty, 2.0, 1.0)


def test_an_order_leaves_out_the_names_that_its_wildcard_covers() -> None:
    assert SUBJECT.domains == (f"*.{ZONE}", ZONE)
    assert build_subject("", ("*.a.org", "x.y.a.org", "*.y.a.org", "z.z.a.org")).domains == (
        "*.a.org",
        "*.y.a.org",
        "z.z.a.org",
    )


@pytest.mark.parametrize(("publishes_s", "validates_s"), [(0.0, 60.0), (100.0, 100.0)])
async def test_both_values_are_published_first_and_only_they_are_removed(
    publishes_s: float, validates_s: float
) -> None:
    bed = Bed()
    bed.zone.publishes_s[ZONE] = publishes_s
    await bed.run()
    assert bed.validations == [(validates_s, 3)]
    record = await bed.world.record()
    assert (record.domains, record.challenges) == (SUBJECT.domains, ())
    assert bed.zone.texts == {NAME: (FOREIGN,)}


async def test_a_record_in_etcd_can_remove_only_a_challenge() -> None:
    bed = Bed()
    bed.zone.texts[ZONE] = ("v=spf1 -all",)
    await bed.dns.remove_records((ChallengeRecord(ZONE, "v=spf1 -all"), ChallengeRecord(NAME, FOREIGN)))
    assert {name for name, values in bed.zone.texts.items() if values} == {ZONE}


async def test_nothing_is_validated_while_a_server_lacks_the_record() -> None:
    bed = Bed()
    bed.zone.publishes_s[ZONE] = 400.0
    await bed.run()
    assert bed.validations == []
    assert f"ns1 lacks the TXT record {NAME}" in (await bed.world.record()).problem
    await bed.run()
    assert (len(bed.world.placed), len(bed.world.issued), bed.zone.writes) == (1, 1, 2)


@pytest.mark.parametrize("subject", [SUBJECT, certificate_setup.SHOP])
async def test_the_next_holder_removes_the_records_of_an_interrupted_one(
    subject: CertificateSubject,
) -> None:
    bed = Bed()
    bed.interrupts = True
    with pytest.raises(asyncio.CancelledError):
        await bed.run()
    assert len(bed.zone.texts[NAME]) == 3
    bed.interrupts = False
    await bed.run(subject)
    assert bed.zone.texts == {NAME: (FOREIGN,)}


async def test_a_failed_removal_is_repeated_also_after_a_failed_order() -> None:
    bed = Bed()
    bed.world.validates, bed.zone.failures["remove"] = False, [DnsError("busy")]
    await bed.run()
    assert len((await bed.world.record()).challenges) == 2
    bed.world.obstacle = "no further order"
    await bed.run()
    assert bed.zone.texts == {NAME: (FOREIGN,)}


async def test_no_order_begins_before_the_addresses_or_against_a_refusal() -> None:
    class Refusing(zones.World):
        async def read_records(self, name: str, kind: str) -> DnsRecordSet:
            raise DnsRefused(f"{name} is a CNAME")

    dns = Bed().dns
    assert await dns.find_obstacle("", LEDGER, 0.0) == ""
    early = DnsDutyState(records=LEDGER.records[1:])
    assert f"*.{ZONE} has no addresses" in await dns.find_obstacle("", early, 0.0)
    refused = replace(dns, provider=Refusing())
    assert f"{NAME} is a CNAME" in await refused.find_obstacle("", LEDGER, 0.0)
