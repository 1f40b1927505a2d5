"""The contract of `parts/entry/dns/port.py`, for every provider, and what is special about each."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import psutil
import pytest

from chaos.knot import ZONE
from flightmode.config.entry import Dns
from flightmode.errors import DnsChanged, DnsError, DnsRefused
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.port import DnsProvider
from flightmode.parts.entry.dns.providers.build import ReloadingDnsProvider
from flightmode.parts.entry.dns.providers.credentials import TESTED, parse_options
from flightmode.parts.entry.dns.providers.lexicon_apis import LexiconApi
from flightmode.parts.entry.dns.providers.lexicon_child import APIS
from flightmode.parts.entry.dns.providers.safety_wrapper import CheckedDnsProvider
from flightmode.pki import write_private
from tests.contract.dns_services import TOKEN, WRONG, Row, running, silent
from tests.wait import NEVER_S, WAIT_S, until

SHOP = f"shop.{ZONE}"
BOTH = DnsRecordSet(SHOP, "A", ("192.0.2.1", "192.0.2.2"), 3600)
SLOW = [pytest.param(n, marks=pytest.mark.slow) for n in ("hetzner", "digitalocean", "route53")]
HTTP = ["cloudflare", "linode", *SLOW]
ALL = ["rfc2136", *HTTP]
QUICK = ["hetzner, in this process", "digitalocean, in this process"]
"""Without the child process, so that the core tier has them too."""
FIXED_TTL = [
    *(pytest.param(each, marks=pytest.mark.slow) for each in ("vultr", "scaleway")),
    *("vultr, in this process", "scaleway, in this process"),
]
"""Flightmode sets the TTL only on their new records."""


def on(*names: Any) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("kind", names)


@pytest.fixture
def service(kind: str, tmp_path: Path) -> Iterator[Any]:
    with running(kind.partition(",")[0], tmp_path) as one:
        yield one


@pytest.fixture
def provider(kind: str, service: Any, tmp_path: Path) -> DnsProvider:
    if "in this process" in kind:
        api, options = (
            APIS.get(service.name, LexiconApi),
            parse_options(service.name, service.secret),
        )
        return CheckedDnsProvider(api(service.name, options, ZONE, service.url, 60), (ZONE,))
    return configured(tmp_path, service.secret, service.settings)


def configured(room: Path, secret: str, settings: Any, deadline_s: float = WAIT_S) -> DnsProvider:
    write_private(room / "dns", secret)
    return ReloadingDnsProvider(Dns(**settings), room / "dns", deadline_s, deadline_s)


def zone_of(service: Any) -> set[tuple[str, str, str, int]]:
    def spelled(row: Row) -> str:
        return str(ip_address(row.content)) if row.kind == "AAAA" else row.content

    rows = [(row.label, row.kind, spelled(row), row.ttl_s) for row in service.listed()]
    assert len(rows) == len(set(rows)) > 500
    return set(rows)


@on(*ALL, *QUICK)
async def test_a_change_touches_one_value_among_500_records(service: Any, provider: DnsProvider) -> None:
    others = {row for row in zone_of(service) if row[:2] != ("shop", "A")}
    assert await provider.read_records(SHOP, "A") == BOTH
    for _ in range(2):
        await provider.add_record(BOTH, "192.0.2.3", 120)
    three = await provider.read_records(SHOP, "A")
    assert three == DnsRecordSet(SHOP, "A", (*BOTH.values, "192.0.2.3"), 120)
    for _ in range(2):
        await provider.remove_record(three, "192.0.2.1")
    assert zone_of(service) == others | {("shop", "A", f"192.0.2.{n}", 120) for n in (2, 3)}


@pytest.mark.slow
@on(*ALL, *QUICK)
async def test_the_apex_a_text_and_any_spelling_of_ipv6_work(service: Any, provider: DnsProvider) -> None:
    before = zone_of(service)
    apex = await provider.read_records(ZONE, "A")
    assert apex.values == ("192.0.2.7",)
    await provider.add_record(apex, "192.0.2.8", 120)
    await provider.remove_record(replace(apex, values=("192.0.2.7", "192.0.2.8")), "192.0.2.7")

    six = await provider.read_records(SHOP, "AAAA")
    assert six.values == ("2001:db8::1",)
    await provider.add_record(six, "2001:db8::1", 120)
    assert ("shop", "AAAA", "2001:db8::1", 120) in zone_of(service)
    await provider.remove_record(six, "2001:db8::1")

    none = await provider.read_records(f"_new.{SHOP}", "TXT")
    assert none == DnsRecordSet(f"_new.{SHOP}", "TXT")
    await provider.add_record(none, "a text", 120)
    assert ("_new.shop", "TXT", "a text", 120) in zone_of(service)
    await provider.remove_record(replace(none, values=("a text",)), "a text")
    assert zone_of(service) ^ before == {
        ("", "A", "192.0.2.7", 3600),
        ("", "A", "192.0.2.8", 120),
        ("shop", "AAAA", "2001:db8::1", 3600),
    }


def test_this_suite_holds_exactly_the_providers_that_are_listed_as_tested() -> None:
    held = {each if isinstance(each, str) else each.values[0] for each in (*ALL, *FIXED_TTL)}
    assert {str(each).partition(",")[0] for each in held} == {*TESTED}


@on(*FIXED_TTL)
@pytest.mark.parametrize("label", ["", pytest.param("shop", marks=pytest.mark.slow)])
async def test_a_failover_touches_one_address_although_other_names_have_it_too(
    label: str, service: Any, provider: DnsProvider
) -> None:
    service.rows += [Row("", "A", "192.0.2.1"), Row("*", "A", "192.0.2.1")]
    before, name = zone_of(service), f"{label}.{ZONE}".lstrip(".")
    await provider.add_record(await provider.read_records(name, "A"), "192.0.2.3", 120)
    await provider.remove_record(await provider.read_records(name, "A"), "192.0.2.1")
    await provider.add_record(await provider.read_records(name, "TXT"), "a text", 120)
    await provider.remove_record(await provider.read_records(name, "TXT"), "a text")
    assert zone_of(service) ^ before == {
        (label, "A", "192.0.2.1", 3600),
        (label, "A", "192.0.2.3", 120),
    }


@on(FIXED_TTL[-1])
async def test_scaleway_s_record_with_the_zone_twice_is_not_the_domain_s(service: Any, provider: DnsProvider) -> None:
    service.rows.append(Row(SHOP, "A", "192.0.2.9"))
    assert (await provider.read_records(SHOP, "A")).values == BOTH.values


@on("cloudflare", "linode", *QUICK, *FIXED_TTL[2:])
async def test_a_removal_that_the_provider_ignores_is_no_success(service: Any, provider: DnsProvider) -> None:
    service.ignores_removals = True
    with pytest.raises(DnsError, match=r"still lists it|has not changed") as failure:
        await provider.remove_record(BOTH, "192.0.2.1")
    assert type(failure.value) is DnsError


@pytest.mark.slow
@on(*ALL, *QUICK, *FIXED_TTL)
async def test_a_wildcard_has_records_of_its_own_and_lends_them_to_no_name(service: Any, provider: DnsProvider) -> None:
    before, star = zone_of(service), DnsRecordSet(f"*.{ZONE}", "A")
    await provider.add_record(star, "192.0.2.1", 120)
    await provider.add_record(replace(star, values=("192.0.2.1",)), "192.0.2.2", 120)
    for name in (f"customer.{ZONE}", f"*.customer.{ZONE}"):
        assert await provider.read_records(name, "A") == DnsRecordSet(name, "A")
    await provider.remove_record(await provider.read_records(star.name, "A"), "192.0.2.1")
    assert zone_of(service) ^ before == {("*", "A", "192.0.2.2", 120)}


@on(*ALL, *FIXED_TTL[:2])
async def test_a_stale_look_a_cname_a_wrong_zone_and_a_wrong_token_change_nothing(
    service: Any, provider: DnsProvider, tmp_path: Path
) -> None:
    before, stale = zone_of(service), replace(BOTH, values=("192.0.2.1", "192.0.2.9"))
    with pytest.raises(DnsChanged):
        await provider.remove_record(stale, "192.0.2.1")
    with pytest.raises(DnsChanged):
        await provider.add_record(stale, "192.0.2.3", 120)
    with pytest.raises(DnsRefused, match=r"www\.example\.test is a CNAME"):
        await provider.add_record(DnsRecordSet(f"www.{ZONE}", "A"), "192.0.2.3", 120)
    elsewhere = configured(tmp_path, service.secret, service.settings | {"zones": ("other.test",)})
    with pytest.raises(DnsRefused):
        await elsewhere.read_records("shop.other.test", "A")
    with pytest.raises(DnsRefused, match="none of the zones"):
        await elsewhere.read_records("another.test", "A")
    wrong = configured(tmp_path, service.wrong_secret, service.settings)
    with pytest.raises(DnsRefused, match="the secret `dns`") as refusal:
        await wrong.remove_record(BOTH, "192.0.2.1")
    assert WRONG not in refusal.value.message
    assert zone_of(service) == before


@on(*HTTP, *QUICK)
async def test_a_busy_or_broken_provider_is_an_error_that_may_pass(service: Any, provider: DnsProvider) -> None:
    # The 200 comes with the body of an error.
    for service.status in (429, 503, 200):
        with pytest.raises(DnsError) as failure:
            await provider.read_records(SHOP, "A")
        assert type(failure.value) is DnsError


@on("cloudflare", "linode", *QUICK)
async def test_a_refusal_after_a_first_change_does_not_claim_that_nothing_changed(
    service: Any, provider: DnsProvider
) -> None:
    service.changes_left = 0
    with pytest.raises(DnsRefused, match="read only"):
        await provider.add_record(BOTH, "192.0.2.3", 120)
    service.changes_left = 1
    with pytest.raises(DnsError, match="only a part") as failure:
        await provider.add_record(BOTH, "192.0.2.3", 120)
    assert type(failure.value) is DnsError


def on_port(kind: str, port: int) -> tuple[str, dict[str, Any]]:
    """Return a secret and settings for a provider on a port of this machine."""
    secrets = {
        "rfc2136": "hmac-sha256:key:YWJj",
        "route53": "auth_access_key=a\nauth_access_secret=b",
    }
    where = {"server": "127.0.0.1", "port": port, "api_url": f"http://127.0.0.1:{port}"}
    return secrets.get(kind, TOKEN), {"provider": kind, "zones": (ZONE,), **where}


def children() -> list[psutil.Process]:
    found = []
    for each in psutil.Process().children():
        with suppress(psutil.Error):
            found += [each] if "flightmode.parts.entry.dns.providers.lexicon_child" in each.cmdline() else []
    return found


@on(*ALL)
async def test_a_silent_provider_ends_at_the_deadline(kind: str, tmp_path: Path) -> None:
    with silent() as listener:
        provider = configured(tmp_path, *on_port(kind, listener.getsockname()[1]), deadline_s=0.05)
        with pytest.raises(DnsError, match=r"did not answer within 0\.05 s") as failure:
            await provider.remove_record(BOTH, "192.0.2.1")
    assert type(failure.value) is DnsError
    assert children() == []


@on("hetzner")
async def test_a_change_has_a_deadline_of_its_own(service: Any, tmp_path: Path) -> None:
    write_private(tmp_path / "dns", service.secret)
    provider = ReloadingDnsProvider(Dns(**service.settings), tmp_path / "dns", 0.0, WAIT_S)
    with pytest.raises(DnsError, match="did not answer within 0 s"):
        await provider.read_records(SHOP, "A")
    await provider.remove_record(BOTH, "192.0.2.1")
    assert ("shop", "A", "192.0.2.1", 3600) not in zone_of(service)
    # The child process must wait for the end of an action too.  This one ends with an error.
    service.action = "running"
    with pytest.raises(DnsError, match="remove_records has failed"):
        await provider.remove_record(replace(BOTH, values=("192.0.2.2",)), "192.0.2.2")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["cancelled", "frozen"])
async def test_the_child_shows_no_secret_and_ends_with_its_call(how: str, tmp_path: Path) -> None:
    with silent() as listener:
        deadline_s = NEVER_S if how == "cancelled" else 10
        provider = configured(tmp_path, *on_port("hetzner", listener.getsockname()[1]), deadline_s)
        call = asyncio.create_task(provider.read_records(SHOP, "A"))
        connection, _ = await until(listener.accept, "it connects", not_yet=BlockingIOError)
        with connection:
            (child,) = children()
            assert TOKEN not in repr((child.cmdline(), child.environ()))
            if how == "cancelled":
                call.cancel()
                await asyncio.wait({call})
            # These reads block the event loop, so in a frozen call only the child can end itself.
            connection.settimeout(WAIT_S)
            while connection.recv(4096):
                pass
        await asyncio.gather(call, return_exceptions=True)
    assert children() == []


@on("rfc2136", "cloudflare", "hetzner")
async def test_a_missing_or_bad_secret_is_a_refusal_of_the_call(kind: str, tmp_path: Path) -> None:
    provider = ReloadingDnsProvider(Dns(**on_port(kind, 1)[1]), tmp_path / "dns")
    with pytest.raises(DnsRefused, match=str(tmp_path / "dns")):
        await provider.read_records(SHOP, "A")
    write_private(tmp_path / "dns", "two words")
    with pytest.raises(DnsRefused, match="the secret `dns`"):
        await provider.read_records(SHOP, "A")


@pytest.mark.slow
@on("cloudflare")
async def test_cloudflare_proxies_a_new_address_like_its_siblings(service: Any, provider: DnsProvider) -> None:
    for row in service.rows:
        row.is_proxied = (row.label, row.kind) == ("shop", "A")
    service.rows = [row for row in service.rows if row.kind != "AAAA"]
    records = await provider.read_records(SHOP, "A")
    assert records == replace(BOTH, ttl_s=None, is_proxied=True)
    await provider.add_record(records, "192.0.2.3", 60)
    await provider.add_record(DnsRecordSet(SHOP, "AAAA"), "2001:db8::3", 60)
    await provider.add_record(DnsRecordSet(ZONE, "A", ("192.0.2.7",)), "192.0.2.8", 60)
    await provider.add_record(DnsRecordSet(SHOP, "TXT", ("v=spf1 -all",)), "text", 60)
    flags = [(row.is_proxied, row.ttl_s) for row in service.rows[-4:]]
    assert flags == [(True, 1), (True, 1), (False, 60), (False, 60)]
    assert [each.method for each in service.requests].count("PATCH") == 2

    service.rows.append(Row("auto", "A", "192.0.2.1", 1))
    assert (await provider.read_records(f"auto.{ZONE}", "A")).ttl_s == 300
    with pytest.raises(DnsRefused, match="ttl_s = 60"):
        await provider.add_record(DnsRecordSet(f"new.{ZONE}", "A"), "192.0.2.1", 1)


@on("cloudflare")
async def test_a_name_stays_proxied_when_its_only_proxied_address_leaves(service: Any, provider: DnsProvider) -> None:
    for row in service.rows:
        row.is_proxied = (row.label, row.content) == ("shop", "192.0.2.1")
    await provider.remove_record(BOTH, "192.0.2.1")
    assert await provider.read_records(SHOP, "A") == DnsRecordSet(SHOP, "A", ("192.0.2.2",), None, True)
    assert {(row.label, row.kind) for row in service.rows if row.is_proxied} == {
        ("shop", "A"),
        ("shop", "AAAA"),
    }


@on("cloudflare")
async def test_cloudflare_knows_an_international_zone_only_in_unicode(service: Any, tmp_path: Path) -> None:
    service.zone, zone = "straße.test", "xn--strae-oqa.test"
    provider = configured(tmp_path, TOKEN, service.settings | {"zones": (service.zone,)})
    assert await provider.read_records(zone, "A") == DnsRecordSet(zone, "A")


@on("linode")
async def test_a_cname_for_cloudflare_s_proxy_is_not_to_be_deleted(service: Any, provider: DnsProvider) -> None:
    service.rows.append(Row("front", "CNAME", f"front.{ZONE}.cdn.cloudflare.net"))
    with pytest.raises(DnsRefused, match='provider = "cloudflare"'):
        await provider.read_records(f"front.{ZONE}", "A")


@pytest.mark.slow
@on("linode")
async def test_linode_gets_the_next_shorter_ttl_that_it_has(service: Any, provider: DnsProvider) -> None:
    next(row for row in service.rows if row.content == "192.0.2.2").ttl_s = None
    assert (await provider.read_records(SHOP, "A")).ttl_s == 86400
    await provider.add_record(BOTH, "192.0.2.1", 60)
    assert (await provider.read_records(SHOP, "A")).ttl_s == 30
    with pytest.raises(DnsRefused, match="ttl_s = 30"):
        await provider.add_record(BOTH, "192.0.2.1", 29)
    service.type = "slave"
    with pytest.raises(DnsRefused, match="secondary"):
        await provider.read_records(SHOP, "A")


@on(QUICK[0])
async def test_hetzner_has_a_default_ttl_and_actions_that_fail_later(service: Any, provider: DnsProvider) -> None:
    for row in service.rows:
        row.ttl_s = None
    assert (await provider.read_records(SHOP, "A")).ttl_s == 7200
    with pytest.raises(DnsRefused, match="ttl_s = 60"):
        await provider.add_record(BOTH, "192.0.2.3", 59)
    service.action = "error"
    with pytest.raises(DnsError, match="remove_records has failed"):
        await provider.remove_record(BOTH, "192.0.2.1")


@on(QUICK[1])
async def test_digitalocean_is_asked_for_long_pages(service: Any, provider: DnsProvider) -> None:
    await provider.read_records(SHOP, "A")
    assert sum(each.path.endswith("/records") for each in service.requests) == 3


@pytest.mark.slow
@on("route53")
async def test_route53_compares_and_swaps_and_refuses_routing_policies(service: Any, provider: DnsProvider) -> None:
    service.before_change = lambda: service.upsert(SHOP, "A", ["192.0.2.1"])
    with pytest.raises(DnsChanged):
        await provider.remove_record(BOTH, "192.0.2.1")
    assert ("shop", "A", "192.0.2.1", 3600) in zone_of(service)

    target = {"HostedZoneId": "Z1", "DNSName": "lb.example.test.", "EvaluateTargetHealth": False}
    service.upsert(f"weighted.{ZONE}", "A", ["192.0.2.1"], SetIdentifier="one", Weight=1)
    service.upsert(f"alias.{ZONE}", "A", [], AliasTarget=target)
    for label in ("weighted", "alias"):
        with pytest.raises(DnsRefused, match="replace it by a simple A record"):
            await provider.read_records(f"{label}.{ZONE}", "A")


@pytest.mark.slow
@on("linode")
async def test_another_provider_of_lexicon_works_by_the_common_calls(service: Any, tmp_path: Path) -> None:
    """`linode4` is the library's own code for Linode."""
    del service.rows[:500]
    settings = service.settings | {"provider": "linode4", "api_url": service.url}
    provider = configured(tmp_path, TOKEN, settings)
    assert await provider.read_records(SHOP, "A") == replace(BOTH, ttl_s=None)
    await provider.add_record(BOTH, "192.0.2.3", 120)
    await provider.remove_record(replace(BOTH, values=(*BOTH.values, "192.0.2.3")), "192.0.2.1")
    left = [row.content for row in service.rows if (row.label, row.kind) == ("shop", "A")]
    assert left == ["192.0.2.2", "192.0.2.3"]
