"""What a DNS provider promises.  One contract suite tests all of them."""

from dataclasses import dataclass
from typing import Final, Protocol

from flightmode.model.web.entry import DnsRecordSet

DEADLINE_S: Final = 20.0
"""No read takes longer."""
CHANGE_DEADLINE_S: Final = 90.0
"""No change takes longer, and none sends anything after this time.

Hetzner needs about 20 s for an action.  A change may take two, and may wait for those of another node.
"""


class DnsProvider(Protocol):
    """The records at a provider.  `kind` is A, AAAA or TXT.

    A call touches only the one value of that name and type.  It raises `DnsRefused` or `DnsChanged`
    if it has certainly changed nothing, and `DnsError` if its outcome is unknown.  No message
    contains a credential.

    A change raises `DnsChanged` unless the values are those of `before`, or already its result.
    Only a provider with compare-and-swap makes that comparison and the change in one step.
    """

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        """Return all records of that name and type.  A failed or partial read is an error."""

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        """Add a value to the records that `read_records` has returned, and give them all this TTL.

        It may be repeated: a value that is there only gets the TTL.  A provider that has only
        certain TTLs takes the next shorter one.
        """

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        """Remove a value, and check that it is gone.  It may be repeated."""


@dataclass(frozen=True, slots=True)
class NameServer:
    """An authoritative server.  Any of its addresses will do, because a node may lack IPv6."""

    name: str
    addresses: tuple[str, ...]


class NameServers(Protocol):
    """The authoritative servers, which resolvers ask.  Each call has a deadline."""

    async def find_for_zone(self, zone: str) -> tuple[NameServer, ...]:
        """Return a zone's servers.  Raises DnsError."""

    async def query_records(self, server: NameServer, name: str, kind: str) -> DnsRecordSet:
        """Return what a server publishes.  Raises DnsError unless it answers with authority."""
