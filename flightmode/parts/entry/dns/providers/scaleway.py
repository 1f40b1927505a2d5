"""Scaleway's API.  dns-lexicon sends the requests.

The library's own calls pass a full name on without its final dot.  Scaleway appends the zone to
such a name, and the library then lists that record as if it were the right one.
"""

from collections.abc import Sequence
from itertools import count
from typing import Any

from flightmode.errors import DnsError
from flightmode.parts.entry.dns.providers.lexicon_apis import LexiconApi
from flightmode.parts.entry.dns.providers.safety_wrapper import Steps
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation


class ScalewayApi(LexiconApi):
    """The `DnsProviderApi` of Scaleway.  It names a record by its label, which is empty at the apex."""

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        listed: dict[str, Any] = {}
        for page in count(1):
            query = {"page": page, "page_size": 100}
            answer = await self._call_library(self._provider._get, self._provider._records_url(), query)
            listed |= {record["id"]: record for record in answer["records"]}
            if len(listed) >= answer["total_count"]:
                break
            if not answer["records"]:
                raise DnsError("scaleway has listed only a part of the zone")
        own = (record for record in listed.values() if record["name"].lower() == place.label)
        return [DnsRecord(record["type"], record["data"], None, record["id"]) for record in own]

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        if value is not None:
            record = {"name": place.label, "data": value, "type": place.kind, "ttl": ttl_s}
            patch = {"changes": [{"add": {"records": [record]}}]}
            yield self._call_library(self._provider._patch, self._provider._records_url(), patch)

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        return (self._call_library(self._provider.delete_record, record.handle) for record in doomed)
