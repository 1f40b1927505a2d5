"""The zone of a name, and the sum of its records."""

import pytest

from flightmode.errors import DnsRefused
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation, build_record_set, locate_in_zone

ZONES = ("example.test", "eu.example.test")


@pytest.mark.parametrize(
    ("name", "zone", "label"),
    [
        ("example.test", "example.test", ""),
        ("a.shop.eu.example.test", "eu.example.test", "a.shop"),
        ("neu.example.test", "example.test", "neu"),
    ],
)
def test_a_name_is_in_the_longest_zone_that_holds_it(name: str, zone: str, label: str) -> None:
    place = locate_in_zone(ZONES, name, "A")
    assert (place.zone, place.label) == (zone, label)


def test_a_name_that_only_ends_like_a_zone_is_refused() -> None:
    with pytest.raises(DnsRefused, match="none of the zones"):
        locate_in_zone(ZONES, "myexample.test", "A")


def test_two_spellings_are_one_value_and_the_longest_ttl_counts() -> None:
    found = [DnsRecord("AAAA", "2001:DB8::0:1", 60), DnsRecord("AAAA", "2001:db8::1", 300)]
    summed = build_record_set(RecordLocation("test", "a.test", "AAAA"), [*found, DnsRecord("MX", "mail", 900)])
    assert summed == DnsRecordSet("a.test", "AAAA", ("2001:db8::1",), 300)
