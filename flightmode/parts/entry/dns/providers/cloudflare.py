"""Cloudflare's API.  A new address is proxied if the name's other addresses are."""

from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Final

from flightmode.errors import DnsError, DnsRefused
from flightmode.parts.entry.dns.providers.rest_client import DnsRestClient
from flightmode.parts.entry.dns.providers.safety_wrapper import Steps
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation, to_zone_file_value

URL: Final = "https://api.cloudflare.com/client/v4"
_AUTO: Final = 1
"""The API's TTL for "auto", which is served as `_AUTO_S`.  Proxied records can have no other."""
_AUTO_S: Final = 300


class CloudflareApi:
    """The `DnsProviderApi` of Cloudflare."""

    def __init__(self, token: str, url: str | None = None) -> None:
        self._rest = DnsRestClient("Cloudflare", url or URL, token)
        self._paths: dict[str, str] = {}
        """Where `find_records` last found each zone's records."""

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        spellings = _idna_spellings(place.zone)
        zones = [
            candidate
            for spelling in spellings
            for candidate in await self._fetch_all_pages("/zones", {"name": spelling})
        ]
        # A zone that has moved between accounts is listed twice.
        zones.sort(key=lambda candidate: candidate["status"] != "active")
        zone = next((candidate for candidate in zones if candidate["name"] in spellings), None)
        if zone is None:
            raise DnsRefused(f"Cloudflare shows this token no zone {place.zone}")
        path = f"/zones/{zone['id']}/dns_records"
        self._paths[place.zone] = path
        listed = await self._fetch_all_pages(path, {"name.exact": place.name})
        spellings = _idna_spellings(place.name)
        return [_parse_record(path, record) for record in listed if record["name"].lower() in spellings]

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        if ttl_s == _AUTO:
            raise DnsRefused("Cloudflare takes a TTL of 1 for 300 s: set entry.dns.ttl_s = 60")
        if value is not None:
            is_proxied = place.kind != "TXT" and any(other.is_proxied for other in existing)
            record = {"type": place.kind, "name": place.name, "content": to_zone_file_value(place.kind, value)}
            rest = {"ttl": _AUTO if is_proxied else ttl_s, "proxied": is_proxied}
            yield self._send_request("POST", self._paths[place.zone], record | rest)
        for other in existing:
            if other.kind == place.kind and other.ttl_s not in (None, ttl_s):
                yield self._send_request("PATCH", other.handle, {"ttl": ttl_s})

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        # One proxied address makes the whole name proxied.  The name must stay so without it.
        if any(record.is_proxied for record in doomed):
            for record in existing:
                if record.kind in ("A", "AAAA") and not record.is_proxied:
                    yield self._send_request("PATCH", record.handle, {"ttl": _AUTO, "proxied": True})
        yield from (self._send_request("DELETE", record.handle) for record in doomed)

    async def _fetch_all_pages(self, path: str, query: Mapping[str, str]) -> list[Any]:
        items = []
        for page in count(1):
            answer = await self._send_request("GET", path, query={**query, "page": page, "per_page": 50})
            items += answer["result"]
            if page >= answer["result_info"]["total_pages"]:
                break
        return items

    async def _send_request(
        self, method: str, path: str, body: object = None, query: Mapping[str, Any] | None = None
    ) -> Any:
        answer = await self._rest.request_json(method, path, body, query=query)
        # The description of DELETE has no `success`.
        if answer.get("success") is False:
            raise DnsError("Cloudflare reports that the request has failed")
        return answer


def _idna_spellings(name: str) -> list[str]:
    """Return the name in Unicode too, because Cloudflare lists international zones that way."""
    labels = (label[4:].encode().decode("punycode") if label.startswith("xn--") else label for label in name.split("."))
    return sorted({name, ".".join(labels)})


def _parse_record(path: str, listed: Mapping[str, Any]) -> DnsRecord:
    is_proxied = bool(listed.get("proxied"))
    ttl_s = None if is_proxied else _AUTO_S if listed["ttl"] == _AUTO else listed["ttl"]
    content = listed.get("content", "")
    return DnsRecord(listed["type"], content, ttl_s, f"{path}/{listed['id']}", is_proxied)
