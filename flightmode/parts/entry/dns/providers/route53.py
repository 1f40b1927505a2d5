"""Amazon's Route 53.  dns-lexicon finds the zone, and its boto3 client makes the changes.

The library's own changes hide errors, and overwrite aliases, weights and concurrent changes.  One
batch that deletes the old record set and creates the new one is a compare-and-swap.
"""

import os
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from flightmode.errors import DnsError, DnsRefused
from flightmode.parts.entry.dns.providers.credentials import mask_secrets
from flightmode.parts.entry.dns.providers.lexicon_apis import LexiconApi
from flightmode.parts.entry.dns.providers.safety_wrapper import Steps, records_changed_error
from flightmode.parts.entry.dns.record_types import DnsRecord, RecordLocation, to_zone_file_value

_PLAIN: Final = {"Name", "Type", "TTL", "ResourceRecords"}
_STAR: Final = r"\052"
"""How Route 53 lists and sorts the `*` of a wildcard."""
_BUSY: Final = ("Throttling", "ThrottlingException", "PriorRequestNotComplete")
_ENVIRONMENT: Final = {
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_DEFAULT_REGION": "us-east-1",
    # A batch that is sent again after a lost answer would look like a failed comparison.
    "AWS_MAX_ATTEMPTS": "1",
}


class Route53Api(LexiconApi):
    """The `DnsProviderApi` of Route 53.  The handle of a record is its whole record set."""

    def _open_provider(self, url: str | None) -> Any:
        os.environ.update(_ENVIRONMENT | ({"AWS_ENDPOINT_URL": url} if url else {}))
        # A private zone of the same name may be listed first.
        self._settings[self._name].setdefault("private_zone", "false")
        return super()._open_provider(None)

    async def find_records(self, place: RecordLocation) -> Sequence[DnsRecord]:
        records = []
        for record_set in await self._call_library(self._list_record_sets, place):
            if record_set["Type"] == place.kind and not record_set.keys() <= _PLAIN:
                raise DnsRefused(
                    f"{place.name} has an alias, a routing policy or a health check at Route 53: "
                    f"replace it by a simple {place.kind} record"
                )
            # An alias has no values, but one of the type CNAME must still be seen.
            values = [record["Value"] for record in record_set.get("ResourceRecords", ())] or [""]
            records += [DnsRecord(record_set["Type"], value, record_set.get("TTL"), record_set) for value in values]
        return records

    def add_value(self, place: RecordLocation, existing: Sequence[DnsRecord], value: str | None, ttl_s: int) -> Steps:
        own = [record for record in existing if record.kind == place.kind]
        new = [] if value is None else [to_zone_file_value(place.kind, value)]
        if new or own[0].ttl_s != ttl_s:
            yield self._replace_record_set(place, own, [*(record.content for record in own), *new], ttl_s)

    def remove_records(
        self, place: RecordLocation, existing: Sequence[DnsRecord], doomed: Sequence[DnsRecord]
    ) -> Steps:
        own = [record for record in existing if record.kind == place.kind]
        kept = [record.content for record in own if record not in doomed]
        yield self._replace_record_set(place, own, kept, own[0].ttl_s)

    def _list_record_sets(self, place: RecordLocation) -> list[Any]:
        """List from the name on, until another name comes."""
        record_sets = []
        start = {"StartRecordName": f"{place.name}.".replace("*", _STAR)}
        client = self._provider.r53_client
        zone = self._provider.domain_id
        while True:
            page = client.list_resource_record_sets(HostedZoneId=zone, MaxItems="20", **start)
            record_sets += [
                record_set for record_set in page["ResourceRecordSets"] if _is_same_name(place, record_set["Name"])
            ]
            if not page["IsTruncated"] or not _is_same_name(place, page["NextRecordName"]):
                return record_sets
            keys = ("RecordName", "RecordType", "RecordIdentifier")
            start = {f"Start{key}": page[f"Next{key}"] for key in keys if f"Next{key}" in page}

    async def _replace_record_set(
        self, place: RecordLocation, own: Sequence[DnsRecord], values: list[str], ttl_s: int | None
    ) -> None:
        new = {"Name": f"{place.name}.", "Type": place.kind, "TTL": ttl_s}
        new_set = {**new, "ResourceRecords": [{"Value": value} for value in values]}
        changes = [{"Action": "DELETE", "ResourceRecordSet": record.handle} for record in own[:1]]
        changes += [{"Action": "CREATE", "ResourceRecordSet": new_set}] if values else []
        change = self._provider.r53_client.change_resource_record_sets
        zone = self._provider.domain_id
        try:
            await self._call_library(partial(change, HostedZoneId=zone, ChangeBatch={"Changes": changes}))
        except DnsRefused:
            # Route 53 has one error code for a failed comparison and for a bad record.
            if [record for record in await self.find_records(place) if record.kind == place.kind] != list(own):
                raise records_changed_error(place.name, place.kind) from None
            raise

    def _to_dns_error(self, failure: BaseException) -> DnsError:
        reply = getattr(failure, "response", None)
        if not isinstance(reply, dict) or "Error" not in reply:
            return super()._to_dns_error(failure)
        status = reply["ResponseMetadata"]["HTTPStatusCode"]
        code = reply["Error"].get("Code", "")
        detail = mask_secrets(f"{code}: {reply['Error'].get('Message', '')}", self._secrets)
        text = f"route53 answers HTTP {status} ({detail})"
        if status in (401, 403):
            return DnsRefused(f"{text}: check the secret `dns` and its permissions")
        return DnsRefused(text) if status in (400, 404) and code not in _BUSY else DnsError(text)


def _is_same_name(place: RecordLocation, listed: str) -> bool:
    return listed.lower().replace(_STAR, "*").removesuffix(".") == place.name
