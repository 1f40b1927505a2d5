"""DNS records as providers list them, and how their names and values are spelled."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final

from flightmode.errors import DnsRefused
from flightmode.model.web.entry import DnsRecordSet, longest_matching_zone

_STRING: Final = r'"((?:[^"\\]|\\.)*)"'


@dataclass(frozen=True, slots=True)
class RecordLocation:
    """A name and a type in a zone."""

    zone: str
    name: str
    kind: str

    @property
    def label(self) -> str:
        """The name without the zone.  It is empty at the apex."""
        return self.name.removesuffix(self.zone).removesuffix(".")


@dataclass(frozen=True, slots=True)
class DnsRecord:
    """One record at a provider."""

    kind: str
    content: str
    """In the provider's spelling."""
    ttl_s: int | None
    """The TTL, or None if Flightmode can't set it."""
    handle: Any = None
    """What the provider needs to change the record, like its ID."""
    is_proxied: bool = False

    @property
    def value(self) -> str:
        """The content in the spelling of `DnsRecordSet`.  Raises ValueError for a bad address."""
        if self.kind in ("A", "AAAA"):
            return str(ip_address(self.content))
        if re.fullmatch(rf"(?:{_STRING}\s*)+", self.content):
            return re.sub(r'\\(["\\])', r"\1", "".join(re.findall(_STRING, self.content)))
        return self.content


def locate_in_zone(zones: Iterable[str], name: str, kind: str) -> RecordLocation:
    """Put a name into the longest zone that holds it.  Raises DnsRefused if none does."""
    zone = longest_matching_zone(zones, name)
    if zone is None:
        raise DnsRefused(f"{name} is in none of the zones of entry.dns.zones")
    return RecordLocation(zone, name, kind)


def to_zone_file_value(kind: str, value: str) -> str:
    """Return a value as a zone file has it.  A text must not be longer than 255 bytes."""
    return '"' + re.sub(r'(["\\])', r"\\\1", value) + '"' if kind == "TXT" else value


def build_record_set(place: RecordLocation, records: Iterable[DnsRecord]) -> DnsRecordSet:
    """Sum up those records of a name that have the place's type."""
    own = [record for record in records if record.kind == place.kind]
    return DnsRecordSet(
        place.name,
        place.kind,
        tuple(sorted({record.value for record in own})),
        max((record.ttl_s for record in own if record.ttl_s is not None), default=None),
        is_proxied=any(record.is_proxied for record in own),
    )
