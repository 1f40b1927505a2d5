"""Drives the providers of dns-lexicon, and works round their faults.  All calls block.

It does not use the library's `Client`, which downloads a suffix list or asks a resolver to find the
zone.  The settings name the zone.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import requests
from lexicon._private.discovery import load_provider_module
from lexicon.config import ConfigResolver
from lexicon.exceptions import AuthenticationError

from flightmode.errors import DnsError, DnsRefused, DnsSettingsInvalid
from flightmode.parts.entry.dns.checked import Steps
from flightmode.parts.entry.dns.credentials import masked
from flightmode.parts.entry.dns.http_failure import http_failure
from flightmode.parts.entry.dns.records import Place, Record, record_set

_HETZNER_LOWEST_S: Final = 60


class LexiconApi:
    """The `Api` of any provider, by the library's common calls alone.

    At some providers, `update_record` replaces all values of a name by one.  So this class never
    changes the TTL of a record that exists, and reports none.
    """

    def __init__(
        self, name: str, options: Mapping[str, str], zone: str, url: str | None, ttl_s: int
    ) -> None:
        self._name, self._secrets = name, tuple(options.values())
        self._settings: dict[str, Any] = {"provider_name": name, "domain": zone, name: {**options}}
        # Some providers write the remaining values again when one is removed.
        self._settings["ttl"] = ttl_s
        with self._translated():
            self._provider = self._open(url.rstrip("/") if url else None)
            self._provider.authenticate()

    async def find(self, place: Place) -> Sequence[Record]:
        # The providers spell the apex in many ways, and their filters often miss it.
        kinds, name = ((place.kind, "CNAME"), place.name) if place.label else ((place.kind,), None)
        return [
            Record(each["type"], each["content"], None)
            for kind in kinds
            for each in await self._do(self._provider.list_records, kind, name)
            if _is_at(place, each["name"])
        ]

    def add(self, place: Place, found: Sequence[Record], value: str | None, ttl_s: int) -> Steps:
        if value is not None:
            self._settings["ttl"] = ttl_s
            wanted = {*record_set(place, found).values, value}
            yield self._change(self._create, place, [value], wanted)

    def remove(self, place: Place, found: Sequence[Record], doomed: Sequence[Record]) -> Steps:
        wanted = set(record_set(place, found).values) - {doomed[0].value}
        yield self._change(self._delete, place, sorted({each.content for each in doomed}), wanted)

    def _create(self, place: Place, content: str) -> None:
        # For the apex, the library sends an empty label.  A provider that lists "@" wants that.
        listed = () if place.label else (e["name"] for e in self._provider.list_records())
        wants_at = any(each.startswith("@.") and _is_at(place, each) for each in listed)
        name = f"@.{place.name}" if wants_at else place.name
        self._provider.create_record(place.kind, name, content)

    def _delete(self, place: Place, content: str) -> None:
        """Delete by an exact filter, or by an ID that nothing else has.  Never at another name."""

        def is_own(each: Mapping[str, Any]) -> bool:
            return each["type"] == place.kind and _is_at(place, each["name"])

        def is_doomed(each: Mapping[str, Any]) -> bool:
            return is_own(each) and each["content"] == content

        # A filter may find the apex only in the library's own spelling.  It may also match longer
        # names, or any name for the apex.
        fitting = None
        for name in (
            (place.name,) if place.label else (place.name, f".{place.name}", f"@.{place.name}")
        ):
            hit = self._provider.list_records(place.kind, name, content)
            if hit and all(map(is_doomed, hit)):
                self._provider.delete_record(None, place.kind, name, content)
                return
            fitting = name if hit and all(map(is_own, hit)) else fitting
        # Some providers give one ID to all values of a name, or even to all its types.
        listed = self._provider.list_records()
        others = {each.get("id") for each in listed if not is_doomed(each)}
        ids = {each.get("id") for each in listed if is_doomed(each)} - others - {None, ""}
        for id in ids or ([None] if fitting else []):
            self._provider.delete_record(id, place.kind, fitting or place.name, content)

    async def _change(
        self,
        call: Callable[[Place, str], None],
        place: Place,
        contents: list[str],
        wanted: set[str],
    ) -> None:
        """Make a change, and check it.  Restore other values if the provider has dropped them."""
        try:
            for content in contents:
                await self._do(call, place, content)
            now = set(record_set(place, await self.find(place)).values)
            for value in sorted(wanted - now - set(contents)):
                await self._do(self._create, place, value)
        except DnsRefused as refusal:
            # One call of the library may make several requests, so the outcome is unknown.
            raise DnsError(refusal.message) from None
        if now != wanted:
            raise DnsError(
                f"{self._name} has not changed exactly one {place.kind} record of {place.name}: "
                "check the records at the provider"
            )

    def _open(self, url: str | None) -> Any:
        provider = self._build(load_provider_module(self._name).Provider)
        if url is not None:
            key = next((e for e in ("api_endpoint", "endpoint") if hasattr(provider, e)), None)
            if key is None:
                raise DnsSettingsInvalid(f"entry.dns.api_url can't be set for {self._name}")
            setattr(provider, key, f"{url}/" if getattr(provider, key).endswith("/") else url)
        return provider

    def _build(self, kind: Callable[[ConfigResolver], Any]) -> Any:
        return kind(ConfigResolver().with_dict(self._settings))  # type: ignore[no-untyped-call]

    async def _do(self, call: Callable[..., Any], *arguments: object) -> Any:
        with self._translated():
            return call(*arguments)

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except DnsError:
            raise
        except Exception as failure:
            raise self._error_of(failure) from None

    def _error_of(self, failure: BaseException) -> DnsError:
        for each in (failure, failure.__cause__):
            if isinstance(each, requests.HTTPError) and each.response is not None:
                reply = each.response
                return http_failure(self._name, reply.status_code, reply.text, self._secrets)
        if isinstance(failure, requests.RequestException):
            # Its text has the URL, and some providers put the credentials there.
            return DnsError(f"the request to {self._name} has failed ({type(failure).__name__})")
        said = masked(str(failure), self._secrets) or type(failure).__name__
        if isinstance(failure, AuthenticationError):
            zone = self._settings["domain"]
            return DnsRefused(f"{self._name} refuses the secret `dns`, or lacks {zone}: {said}")
        return DnsError(f"{self._name} has failed: {said}")


class DigitalOcean(LexiconApi):
    """The `Api` of DigitalOcean."""

    def _open(self, url: str | None) -> Any:
        provider = super()._open(url)
        get = provider._get
        # The library lists the whole zone, 20 records a request.  The API allows 250 a minute.
        provider._get = lambda at: get(at, {"per_page": 200} if at.endswith("/records") else None)
        return provider

    async def find(self, place: Place) -> Sequence[Record]:
        return [
            Record(each["type"], each["content"], each["ttl"], each["id"])
            for each in await self._do(self._provider.list_records)
            if _is_at(place, each["name"])
        ]

    def add(self, place: Place, found: Sequence[Record], value: str | None, ttl_s: int) -> Steps:
        self._settings["ttl"] = ttl_s
        if value is not None:
            yield self._do(self._provider.create_record, place.kind, place.label or "@", value)
        for each in found:
            if each.kind == place.kind and each.ttl_s != ttl_s:
                yield self._do(self._provider.update_record, each.handle, place.kind)

    def remove(self, place: Place, found: Sequence[Record], doomed: Sequence[Record]) -> Steps:
        return (self._do(self._provider.delete_record, each.handle) for each in doomed)


class Hetzner(LexiconApi):
    """The `Api` of Hetzner's cloud.  A name and type has one TTL, and a change is an action."""

    def _open(self, url: str | None) -> Any:
        provider = self._build(load_provider_module("hetzner").HetznerCloud)
        if url is not None:
            provider.API_ENDPOINT = f"{url}/zones"
        return provider

    async def find(self, place: Place) -> Sequence[Record]:
        listed = await self._do(self._provider.list_records, None, place.label or "@")
        default_s = None
        if any(each["ttl"] is None for each in listed):
            default_s = (await self._do(self._provider._fetch_zone, place.zone))["ttl"]
        return [
            Record(each["type"], each["content"], each["ttl"] or default_s, each["ttl"])
            for each in listed
        ]

    def add(self, place: Place, found: Sequence[Record], value: str | None, ttl_s: int) -> Steps:
        if ttl_s < _HETZNER_LOWEST_S:
            raise DnsRefused("Hetzner's lowest TTL is 60 s: set entry.dns.ttl_s = 60")
        # The API refuses a new value with another TTL, and the library can't change that of two.
        if any(each.kind == place.kind and each.handle != ttl_s for each in found):
            yield self._act(place, "change_ttl", {"ttl": ttl_s})
        if value is not None:
            records = self._provider._records_from(place.kind, value)
            yield self._act(place, "add_records", {"ttl": ttl_s, "records": records})

    def remove(self, place: Place, found: Sequence[Record], doomed: Sequence[Record]) -> Steps:
        for each in doomed:
            records = self._provider._records_from(place.kind, each.content)
            yield self._act(place, "remove_records", {"records": records})

    async def _act(self, place: Place, action: str, body: object) -> None:
        path = f"{self._provider._rrset_url(place.label or '@', place.kind)}/actions/{action}"
        begun = await self._do(self._provider._post, path, body)
        try:
            has_worked = await self._do(self._provider._wait_for_action, begun["action"])
        except DnsRefused as refusal:
            raise DnsError(f"the change has begun, but {refusal.message}") from None
        if not has_worked:
            raise DnsError(f"hetzner reports that its action {action} has failed")


def _is_at(place: Place, listed: str) -> bool:
    """Whether a name of the library is the place's.  The apex may be "@.zone" or ".zone"."""
    return listed.lower().removeprefix("@").strip(".") in (place.name, place.label)
