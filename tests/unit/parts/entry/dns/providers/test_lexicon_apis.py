"""Providers of dns-lexicon that don't keep to the library's interface."""

from typing import Any

import pytest
import requests
from lexicon.exceptions import AuthenticationError

from flightmode.errors import DnsError, DnsRefused
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.providers.lexicon_apis import LexiconApi
from flightmode.parts.entry.dns.providers.safety_wrapper import CheckedDnsProvider

ZONE = "example.test"
APEX = DnsRecordSet(ZONE, "A", ("192.0.2.1", "192.0.2.2"))


class Careless:
    """It ignores the filter for the name, and deletes all values at once."""

    def __init__(self, apex: str = ZONE) -> None:
        self.apex, self.values = apex, list(APEX.values)
        self.failure: Exception | None = None

    def authenticate(self) -> None:
        if self.failure is not None:
            raise self.failure

    def list_records(self, kind: str = "", name: str | None = None, content: str = "") -> list[dict[str, Any]]:
        rows = [(f"www.{ZONE}", "192.0.2.9"), *((self.apex, each) for each in self.values)]
        rows = [each for each in rows if content in ("", each[1])]
        return [{"type": "A", "name": at, "content": value, "ttl": 600} for at, value in rows]

    def create_record(self, kind: str, name: str, content: str) -> None:
        self.values.append(content)

    def delete_record(self, id: None, kind: str, name: str, content: str) -> None:
        self.values.clear()


def provider_of(library: Careless) -> CheckedDnsProvider:
    class Api(LexiconApi):
        def _open_provider(self, url: str | None) -> Any:
            return library

    return CheckedDnsProvider(Api("careless", {"auth_token": "the-token"}, ZONE, None, 60), (ZONE,))


@pytest.mark.parametrize("apex", [ZONE, f"@.{ZONE}", f".{ZONE}", f"{ZONE.upper()}.", "@", ""])
async def test_the_apex_is_found_in_each_spelling(apex: str) -> None:
    assert await provider_of(Careless(apex)).read_records(ZONE, "A") == APEX


async def test_values_that_a_removal_has_taken_along_are_put_back() -> None:
    library = Careless()
    with pytest.raises(DnsError, match="has not changed exactly one A record"):
        await provider_of(library).remove_record(APEX, "192.0.2.1")
    assert library.values == ["192.0.2.2"]


@pytest.mark.parametrize("name", [ZONE, f"shop.{ZONE}"])
async def test_a_removal_spares_other_names_that_have_the_same_address(name: str) -> None:
    """The library's own code for Hover, which matches any name that contains the given one."""
    pairs = [("@", 1), ("@", 2), ("shop", 1), ("shop", 2), ("workshop", 1), ("mail", 1)]
    rows = {
        id: {"id": id, "type": "A", "name": at, "content": f"192.0.2.{n}", "ttl": 60}
        for id, (at, n) in enumerate(pairs, 1)
    }

    def request(method: str, path: str, data: Any = None, query_params: Any = None) -> Any:
        for id in data["domains"][0]["dns_records"] if method == "DELETE" else ():
            del rows[id]
        return {"domain": {"dns": list(rows.values())}}

    class Api(LexiconApi):
        def _open_provider(self, url: str | None) -> Any:
            library = super()._open_provider(url)
            library.authenticate, library._request = lambda: None, request
            return library

    provider = CheckedDnsProvider(Api("hover", {"auth_totp_secret": "A" * 32}, ZONE, None, 60), (ZONE,))
    await provider.remove_record(DnsRecordSet(name, "A", APEX.values), "192.0.2.1")
    assert {*range(1, 7)} - rows.keys() == {1 if name == ZONE else 3}


async def test_the_apex_is_changed_in_the_spelling_of_the_list_and_keeps_its_mail() -> None:
    """The library's own code for Gandi, which wants "@", and has one ID for a whole name."""
    sets = {("@", "A"): [*APEX.values], ("@", "MX"): ["10 mail"], ("www", "A"): [*APEX.values]}

    def request(method: str, path: str, data: Any = None, query_params: Any = None) -> Any:
        at = tuple(path.split("/")[4:])
        if method != "GET":
            assert (method, at) == ("PUT", ("@", "A"))
            sets["@", "A"] = data["rrset_values"]
        listed = {
            key: {"rrset_name": key[0], "rrset_type": key[1], "rrset_ttl": 300, "rrset_values": e}
            for key, e in sets.items()
        }
        none = {"rrset_values": []}
        return listed.get((at[0], at[1]), none) if at else list(listed.values())

    class Api(LexiconApi):
        def _open_provider(self, url: str | None) -> Any:
            library = super()._open_provider(url)
            library._request = request
            return library

    provider = CheckedDnsProvider(Api("gandi", {"api_protocol": "rest"}, ZONE, None, 60), (ZONE,))
    await provider.remove_record(APEX, "192.0.2.1")
    await provider.add_record(await provider.read_records(ZONE, "A"), "192.0.2.3", 60)
    assert sets["@", "A"] == ["192.0.2.2", "192.0.2.3"]


async def test_the_apex_is_written_as_easydns_spells_it() -> None:
    """The library's own code for easyDNS, which lists "@" as the zone's name."""
    rows = {
        str(id): {"id": str(id), "domain": ZONE, "host": at, "type": "A", "rdata": f"192.0.2.{n}", "ttl": 300}
        for id, (at, n) in enumerate([("@", 1), ("@", 2), ("www", 1)])
    }

    def request(method: str, path: str, data: Any = None, query_params: Any = None) -> Any:
        if method == "PUT":
            rows["new"] = data | {"id": "new", "domain": ZONE}
        elif method == "DELETE":
            del rows[path.rpartition("/")[2]]
        return {"data": list(rows.values())}

    class Api(LexiconApi):
        def _open_provider(self, url: str | None) -> Any:
            library = super()._open_provider(url)
            library.authenticate, library._request = lambda: None, request
            return library

    provider = CheckedDnsProvider(Api("easydns", {}, ZONE, None, 60), (ZONE,))
    await provider.remove_record(APEX, "192.0.2.1")
    await provider.add_record(await provider.read_records(ZONE, "A"), "192.0.2.3", 60)
    left = [(each["host"], each["rdata"]) for each in rows.values()]
    assert left == [("@", "192.0.2.2"), ("www", "192.0.2.1"), ("@", "192.0.2.3")]


async def test_a_value_is_added_once() -> None:
    library = Careless()
    for _ in range(2):
        await provider_of(library).add_record(APEX, "192.0.2.3", 60)
    assert library.values == [*APEX.values, "192.0.2.3"]


@pytest.mark.parametrize(
    ("failure", "kind"),
    [
        (AuthenticationError("the-token is wrong"), DnsRefused),
        (requests.ConnectionError("/api?key=the-token"), DnsError),
        (KeyError("the-token"), DnsError),
    ],
)
def test_no_error_of_the_library_shows_the_token(failure: Exception, kind: type[DnsError]) -> None:
    library = Careless()
    library.failure = failure
    with pytest.raises(DnsError) as raised:
        provider_of(library)
    assert type(raised.value) is kind
    assert "the-token" not in raised.value.message
