"""Linode's API."""

import json
from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Final

from flightmode.errors import DnsRefused
from flightmode.parts.entry.dns.providers.rest_client import DnsRestClient
from flightmode.parts.entry.dns.providers.safety_wrapper import Steps
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation

URL: Final = "https://api.linode.com/v4"
_TTLS_S: Final = (30, 120, 300, 3600, 7200, 14400, 28800, 57600, 86400)
"""Linode rounds any other TTL, and may round it up."""
_DEFAULT_S: Final = 86400


class LinodeApi:
    """The `DnsProviderApi` of Linode."""

    def __init__(self, token: str, url: str | None = None) -> None:
        self._rest = DnsRestClient("Linode", url or URL, token)
        self._paths: dict[str, str] = {}
        """Where `find_records` last found each zone's records."""

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        zones = await self._fetch_all_pages("/domains", {"X-Filter": json.dumps({"domain": place.zone})})
        zone = next((candidate for candidate in zones if candidate["domain"].lower() == place.zone), None)
        if zone is None:
            raise DnsRefused(f"Linode shows this token no domain {place.zone}")
        if zone["type"] != "master":
            raise DnsRefused(f"Linode only has a secondary copy of {place.zone}")
        path = f"/domains/{zone['id']}/records"
        self._paths[place.zone] = path
        default_s = zone["ttl_sec"] or _DEFAULT_S
        return [
            DnsRecord(record["type"], record["target"], record["ttl_sec"] or default_s, f"{path}/{record['id']}")
            for record in await self._fetch_all_pages(path, {})
            if record["name"].lower() == place.label
        ]

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        taken_s = max((allowed_s for allowed_s in _TTLS_S if allowed_s <= ttl_s), default=None)
        if taken_s is None:
            raise DnsRefused("Linode's lowest TTL is 30 s: set entry.dns.ttl_s = 30")
        if value is not None:
            record = {"type": place.kind, "name": place.label, "target": value, "ttl_sec": taken_s}
            yield self._rest.request_json("POST", self._paths[place.zone], record)
        for other in existing:
            if other.kind == place.kind and other.ttl_s != taken_s:
                yield self._rest.request_json("PUT", other.handle, {"ttl_sec": taken_s})

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        return (self._rest.request_json("DELETE", record.handle) for record in doomed)

    async def _fetch_all_pages(self, path: str, headers: Mapping[str, str]) -> list[Any]:
        items = []
        for page in count(1):
            query = {"page": page, "page_size": 500}
            answer = await self._rest.request_json("GET", path, query=query, headers=headers)
            items += answer["data"]
            if page >= answer["pages"]:
                break
        return items
