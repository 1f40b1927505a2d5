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
    """The `Api` of Cloudflare."""

    def __init__(self, token: str, url: str | None = None) -> None:
        self._rest = DnsRestClient("Cloudflare", url or URL, token)
        self._paths: dict[str, str] = {}
        """Where `find_records` last found each zone's records."""

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        spellings = _idna_spellings(place.zone)
        zones = [one for each in spellings for one in await self._fetch_all_pages("/zones", {"name": each})]
        # A zone that has moved between accounts is listed twice.
        zones.sort(key=lambda each: each["status"] != "active")
        zone = next((each for each in zones if each["name"] in spellings), None)
        if zone is None:
            raise DnsRefused(f"Cloudflare shows this token no zone {place.zone}")
        path = self._paths[place.zone] = f"/zones/{zone['id']}/dns_records"
        listed = await self._fetch_all_pages(path, {"name.exact": place.name})
        spellings = _idna_spellings(place.name)
        return [_parse_record(path, each) for each in listed if each["name"].lower() in spellings]

    def add_value(self, place: RecordLocation, found: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        if ttl_s == _AUTO:
            raise DnsRefused("Cloudflare takes a TTL of 1 for 300 s: set entry.dns.ttl_s = 60")
        if value is not None:
            is_proxied = place.kind != "TXT" and any(each.is_proxied for each in found)
            record = {"type": place.kind, "name": place.name, "content": to_zone_file_value(place.kind, value)}
            rest = {"ttl": _AUTO if is_proxied else ttl_s, "proxied": is_proxied}
            yield self._send_request("POST", self._paths[place.zone], record | rest)
        for each in found:
            if each.kind == place.kind and each.ttl_s not in (None, ttl_s):
                yield self._send_request("PATCH", each.handle, {"ttl": ttl_s})

    def remove_records(self, place: RecordLocation, found: Sequence[DnsRecord], doomed: Sequence[DnsRecord]) -> Steps:
        # One proxied address makes the whole name proxied.  The name must stay so without it.
        if any(each.is_proxied for each in doomed):
            for each in found:
                if each.kind in ("A", "AAAA") and not each.is_proxied:
                    yield self._send_request("PATCH", each.handle, {"ttl": _AUTO, "proxied": True})
        yield from (self._send_request("DELETE", each.handle) for each in doomed)

    async def _fetch_all_pages(self, path: str, query: Mapping[str, str]) -> list[Any]:
        found = []
        for page in count(1):
            answer = await self._send_request("GET", path, query={**query, "page": page, "per_page": 50})
            found += answer["result"]
            if page >= answer["result_info"]["total_pages"]:
                break
        return found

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
    labels = (each[4:].encode().decode("punycode") if each.startswith("xn--") else each for each in name.split("."))
    return sorted({name, ".".join(labels)})


def _parse_record(path: str, listed: Mapping[str, Any]) -> DnsRecord:
    is_proxied = bool(listed.get("proxied"))
    ttl_s = None if is_proxied else _AUTO_S if listed["ttl"] == _AUTO else listed["ttl"]
    content = listed.get("content", "")
    return DnsRecord(listed["type"], content, ttl_s, f"{path}/{listed['id']}", is_proxied)
