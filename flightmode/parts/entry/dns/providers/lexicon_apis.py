"""Drives the providers of dns-lexicon, and works around their faults.  All calls block.

It does not use the library's `Client`, which downloads a suffix list or asks a resolver to find the
zone.  The settings name the zone.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import requests
from lexicon._private.discovery import load_provider_module
from lexicon.config import ConfigResolver
from lexicon.exceptions import AuthenticationError

from flightmode.errors import DnsError, DnsRefused, DnsSettingsInvalid
from flightmode.parts.entry.dns.providers.credentials import mask_secrets
from flightmode.parts.entry.dns.providers.http_failure import error_for_http_status
from flightmode.parts.entry.dns.providers.safety_wrapper import Steps
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation, build_record_set

_HETZNER_LOWEST_S: Final = 60
_HETZNER_POLL_S: Final = 1.0
_HETZNER_BUSY: Final = ("locked", "conflict")
"""The error codes for another action in the way.  Their HTTP statuses are also those of lasting refusals."""


class LexiconApi:
    """The `DnsProviderApi` of any provider, by the library's common calls alone.

    At some providers, `update_record` replaces all values of a name by one.  So this class never
    changes the TTL of a record that exists, and reports none.
    """

    def __init__(self, name: str, options: Mapping[str, str], zone: str, url: str | None, ttl_s: int) -> None:
        self._name = name
        self._secrets = tuple(options.values())
        self._settings: dict[str, Any] = {"provider_name": name, "domain": zone, name: {**options}}
        # Some providers write the remaining values again when one is removed.
        self._settings["ttl"] = ttl_s
        with self._translate_errors():
            self._provider = self._open_provider(url.rstrip("/") if url else None)
            self._provider.authenticate()

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        # The providers spell the apex in many ways, and their filters often miss it.
        kinds, name = ((place.kind, "CNAME"), place.name) if place.label else ((place.kind,), None)
        return [
            DnsRecord(record["type"], record["content"], None)
            for kind in kinds
            for record in await self._call_library(self._provider.list_records, kind, name)
            if _is_same_name(place, record["name"])
        ]

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        if value is not None:
            self._settings["ttl"] = ttl_s
            wanted = {*build_record_set(place, existing).values, value}
            yield self._change_and_verify(self._create_record, place, [value], wanted)

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        wanted = set(build_record_set(place, existing).values) - {doomed[0].value}
        yield self._change_and_verify(self._delete_record, place, sorted({record.content for record in doomed}), wanted)

    def _create_record(self, place: RecordLocation, content: str) -> None:
        # For the apex, the library sends an empty label.  A provider that lists "@" wants that.
        listed = () if place.label else (record["name"] for record in self._provider.list_records())
        wants_at = any(listed_name.startswith("@.") and _is_same_name(place, listed_name) for listed_name in listed)
        # easyDNS lists "@" too, but the library hides that.
        wants_at |= self._name == "easydns" and not place.label
        name = f"@.{place.name}" if wants_at else place.name
        self._provider.create_record(place.kind, name, content)

    def _delete_record(self, place: RecordLocation, content: str) -> None:
        """Delete by an exact filter, or by an ID that nothing else has.  Never at another name."""

        def is_own(record: Mapping[str, Any]) -> bool:
            return record["type"] == place.kind and _is_same_name(place, record["name"])

        def is_doomed(record: Mapping[str, Any]) -> bool:
            return is_own(record) and record["content"] == content

        # A filter may find the apex only in the library's own spelling.  It may also match longer
        # names, or any name for the apex.
        fitting = None
        for name in (place.name,) if place.label else (place.name, f".{place.name}", f"@.{place.name}"):
            matches = self._provider.list_records(place.kind, name, content)
            if matches and all(map(is_doomed, matches)):
                self._provider.delete_record(None, place.kind, name, content)
                return
            fitting = name if matches and all(map(is_own, matches)) else fitting
        # Some providers give one ID to all values of a name, or even to all its types.
        listed = self._provider.list_records()
        others = {record.get("id") for record in listed if not is_doomed(record)}
        ids = {record.get("id") for record in listed if is_doomed(record)} - others - {None, ""}
        for id in ids or ([None] if fitting else []):
            self._provider.delete_record(id, place.kind, fitting or place.name, content)

    async def _change_and_verify(
        self, call: Callable[[RecordLocation, str], None], place: RecordLocation, contents: list[str], wanted: set[str]
    ) -> None:
        """Make a change, and check it.  Restore other values if the provider has dropped them."""
        try:
            for content in contents:
                await self._call_library(call, place, content)
            current = set(build_record_set(place, await self.find_records(place)).values)
            for value in sorted(wanted - current - set(contents)):
                await self._call_library(self._create_record, place, value)
        except DnsRefused as refusal:
            # One call of the library may make several requests, so the outcome is unknown.
            raise DnsError(refusal.message) from None
        if current != wanted:
            raise DnsError(
                f"{self._name} has not changed exactly one {place.kind} record of {place.name}: "
                "check the records at the provider"
            )

    def _open_provider(self, url: str | None) -> Any:
        provider = self._build_provider(load_provider_module(self._name).Provider)
        if url is not None:
            key = next((attribute for attribute in ("api_endpoint", "endpoint") if hasattr(provider, attribute)), None)
            if key is None:
                raise DnsSettingsInvalid(f"entry.dns.api_url can't be set for {self._name}")
            setattr(provider, key, f"{url}/" if getattr(provider, key).endswith("/") else url)
        return provider

    def _build_provider(self, kind: Callable[[ConfigResolver], Any]) -> Any:
        return kind(ConfigResolver().with_dict(self._settings))  # type: ignore[no-untyped-call]

    async def _call_library(self, call: Callable[..., Any], *arguments: object) -> Any:
        with self._translate_errors():
            return call(*arguments)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except DnsError:
            raise
        except Exception as failure:
            raise self._to_dns_error(failure) from None

    def _to_dns_error(self, failure: BaseException) -> DnsError:
        for cause in (failure, failure.__cause__):
            if isinstance(cause, requests.HTTPError) and cause.response is not None:
                reply = cause.response
                return error_for_http_status(self._name, reply.status_code, reply.text, self._secrets)
        if isinstance(failure, requests.RequestException):
            # Its text has the URL, and some providers put the credentials there.
            return DnsError(f"the request to {self._name} has failed ({type(failure).__name__})")
        detail = mask_secrets(str(failure), self._secrets) or type(failure).__name__
        if isinstance(failure, AuthenticationError):
            zone = self._settings["domain"]
            return DnsRefused(f"{self._name} refuses the secret `dns`, or lacks {zone}: {detail}")
        return DnsError(f"{self._name} has failed: {detail}")


class DigitalOceanApi(LexiconApi):
    """The `DnsProviderApi` of DigitalOcean."""

    def _open_provider(self, url: str | None) -> Any:
        provider = super()._open_provider(url)
        get = provider._get
        # The library lists the whole zone, 20 records a request.  The API allows 250 a minute.
        provider._get = lambda at: get(at, {"per_page": 200} if at.endswith("/records") else None)
        return provider

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        return [
            DnsRecord(record["type"], record["content"], record["ttl"], record["id"])
            for record in await self._call_library(self._provider.list_records)
            if _is_same_name(place, record["name"])
        ]

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        self._settings["ttl"] = ttl_s
        if value is not None:
            yield self._call_library(self._provider.create_record, place.kind, place.label or "@", value)
        for record in existing:
            if record.kind == place.kind and record.ttl_s != ttl_s:
                yield self._call_library(self._provider.update_record, record.handle, place.kind)

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        return (self._call_library(self._provider.delete_record, record.handle) for record in doomed)


class HetznerApi(LexiconApi):
    """The `DnsProviderApi` of Hetzner's cloud.  A name and type has one TTL, and a change is an action."""

    def _open_provider(self, url: str | None) -> Any:
        provider = self._build_provider(load_provider_module("hetzner").HetznerCloud)
        if url is not None:
            provider.API_ENDPOINT = f"{url}/zones"
        return provider

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        listed = await self._call_library(self._provider.list_records, None, place.label or "@")
        default_s = None
        if any(record["ttl"] is None for record in listed):
            default_s = (await self._call_library(self._provider._fetch_zone, place.zone))["ttl"]
        return [
            DnsRecord(record["type"], record["content"], record["ttl"] or default_s, record["ttl"]) for record in listed
        ]

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        if ttl_s < _HETZNER_LOWEST_S:
            raise DnsRefused("Hetzner's lowest TTL is 60 s: set entry.dns.ttl_s = 60")
        # The API refuses a new value with another TTL, and the library can't change that of two.
        if any(record.kind == place.kind and record.handle != ttl_s for record in existing):
            yield self._run_action(place, "change_ttl", {"ttl": ttl_s})
        if value is not None:
            records = self._provider._records_from(place.kind, value)
            yield self._run_action(place, "add_records", {"ttl": ttl_s, "records": records})

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        for record in doomed:
            records = self._provider._records_from(place.kind, record.content)
            yield self._run_action(place, "remove_records", {"records": records})

    async def _run_action(self, place: RecordLocation, action: str, body: object) -> None:
        path = f"{self._provider._rrset_url(place.label or '@', place.kind)}/actions/{action}"
        state = await self._call_library(self._begin_action, path, body)
        while state is None:
            await asyncio.sleep(_HETZNER_POLL_S)
            state = await self._call_library(self._begin_action, path, body)
        try:
            while state["status"] == "running":
                await asyncio.sleep(_HETZNER_POLL_S)
                state = await self._call_library(self._provider._get_action, state["id"])
        except DnsRefused as refusal:
            raise DnsError(f"the change has begun, but {refusal.message}") from None
        if state["status"] != "success":
            raise DnsError(f"hetzner reports that its action {action} has failed")

    def _begin_action(self, path: str, body: object) -> Any:
        """Return the new action, or None if another action is in its way."""
        try:
            return self._provider._post(path, body)["action"]
        except requests.HTTPError as failure:
            if failure.response is not None and _is_hetzner_busy(failure.response):
                return None
            raise


def _is_hetzner_busy(reply: requests.Response) -> bool:
    return reply.status_code in (409, 423) and reply.json()["error"]["code"] in _HETZNER_BUSY


def _is_same_name(place: RecordLocation, listed: str) -> bool:
    """Whether a name of the library is the place's.  The apex may be "@.zone" or ".zone"."""
    return listed.lower().removeprefix("@").strip(".") in (place.name, place.label)
