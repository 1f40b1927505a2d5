"""Wrong settings of [entry] are refused, with the key and what to type."""

import contextlib
import tomllib
from typing import Any

import pytest
import tomlkit
from hypothesis import given, settings
from hypothesis import strategies as st

from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import find_dns_zone, site_of
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.config.text.settings_reference import render_reference_page, render_settings_topic
from flightmode.errors import ConfigInvalid
from flightmode.model.web.entry import EntrySite
from tests.unit.config.parsing_setup import GOOD, changed, problems
from tests.unit.config.rules.entry_rules_setup import ADDRESSES, ENTRY, with_entry

DNS = {"provider": "cloudflare", "zones": ["example.org"]}


def of_fra(*addresses: str) -> dict[str, Any]:
    return {"addresses": ADDRESSES | {"fra": list(addresses)}}


@pytest.mark.parametrize(
    ("typed", "spelled"),
    [
        (" Shop.Example.ORG. ", "shop.example.org"),
        ("Bücher.example.org", "xn--bcher-kva.example.org"),
        ("straße.example.org.", "xn--strae-oqa.example.org"),
        ("xn--strae-oqa.example.org", "xn--strae-oqa.example.org"),
    ],
)
def test_a_domain_is_spelled_as_dns_spells_it(typed: str, spelled: str) -> None:
    config = parse_config(with_entry(domains=[typed], dns=DNS | {"zones": ["Example.org."]}))
    site = site_of(config)
    assert site is not None
    assert (site.domains, find_dns_zone(config, spelled)) == ((spelled,), "example.org")
    assert site.machine_by_address == {
        "203.0.113.1": "ams",
        "2001:db8::1": "ams",
        "203.0.113.2": "fra",
    }
    assert site.publish_s == 60


@pytest.mark.parametrize(
    ("entry", "key", "advice"),
    [
        ({"domains": ["https://a.org/x"]}, "domains.0", 'write "a.org"'),
        ({"domains": ["a.org:8443"]}, "domains.0", 'write "a.org"'),
        ({"domains": ["a.org, b.org"]}, "domains.0", 'write "a.org", "b.org"'),
        ({"domains": ["*.a.org"]}, "domains", "add [entry.dns]"),
        ({"domains": ["*.org"]}, "domains.0", "whole first label"),
        ({"domains": ["*.*.a.org"]}, "domains.0", "whole first label"),
        ({"domains": ["shop.*.a.org"]}, "domains.0", "whole first label"),
        ({"domains": ["*a.org"]}, "domains.0", "whole first label"),
        ({"domains": [".a.org"]}, "domains.0", 'write "a.org", "*.a.org"'),
        ({"domains": ["*.a.org", "*.A.org."]}, "domains.1", "twice"),
        ({"domains": ["203.0.113.1"]}, "domains.0", "[entry.addresses]"),
        ({"domains": ["my_shop.org"]}, "domains.0", "only letters"),
        ({"domains": ["a.org } || { always_true"]}, "domains.0", "only letters"),
        ({"domains": ["shop"]}, "domains.0", "like"),
        ({"domains": ["a..org"]}, "domains.0", "like"),
        ({"domains": ["-a.org"]}, "domains.0", "like"),
        ({"domains": ["a" * 64 + ".org"]}, "domains.0", "like"),
        ({"domains": ["abc." * 63 + "org"]}, "domains.0", "like"),
        ({"domains": ["☃.org"]}, "domains.0", "like"),
        ({"domains": ["a.org", "A.org."]}, "domains.1", "twice"),
        ({"domains": []}, "domains", "entry.addresses has no effect"),
        ({"machines": ["ams", "frb"]}, "machines.1", 'did you mean "fra"?'),
        ({"machines": ["ams", "fra", "ams"]}, "machines.2", "twice"),
        ({"machines": ["ams"]}, "addresses.fra", "not one of entry.machines"),
        (of_fra("fra.example.org"), "addresses.fra", 'fra = ["203.0.113.1"]'),
        (of_fra("0.0.0.0"), "addresses.fra", "public IP address"),
        (of_fra("::ffff:203.0.113.2"), "addresses.fra", "public IP address"),
        (of_fra(), "addresses.fra", "found none"),
        (of_fra("203.0.113.2", "203.0.113.3"), "addresses.fra", "one family"),
        (of_fra("2001:db8::0:1"), "addresses.fra", "already the address of ams"),
        (of_fra("192.168.1.1"), "addresses.fra", "Let's Encrypt can't reach it"),
        ({"addresses": {"ams": ["203.0.113.1"]}}, "addresses.fra", "10.0.0.2 is private"),
        ({"peer_port": 8000}, "peer_port", "taken by entry.port"),
        ({"port": 443}, "port", "taken by entry.https_port"),
        ({"port": 8008}, "port", "nodes.ams.api_port"),
        ({"port": 5433}, "port", "nodes.fra.postgres_port"),
        ({"port": 6432}, "port", "proxy.port"),
        ({"http_port": 22}, "http_port", "provision.ssh_port"),
        ({"dns": {"provider": "hetzner"}}, "dns.zones", 'zones = ["example.org"]'),
        ({"dns": DNS | {"zones": ["ample.org"]}}, "dns.zones", "holds shop.example.org"),
        ({"dns": DNS | {"zones": ["https://example.org/x"]}}, "dns.zones.0", 'write "example.org"'),
        ({"dns": {"zones": ["example.org"]}}, "dns.provider", "missing"),
        ({"dns": DNS | {"provider": "Route 53"}}, "dns.provider", '"route53"'),
        ({"dns": DNS | {"provider": "rfc2136"}}, "dns.server", "missing"),
        ({"dns": DNS | {"server": "192.0.2.1:53"}}, "dns.server", "entry.dns.port"),
        ({"dns": DNS | {"name_servers": ["ns.a.org"]}}, "dns.name_servers.0", "IP address"),
        ({"dns": DNS | {"api_url": "http://127.0.0.1.a.org"}}, "dns.api_url", "use https://"),
        ({"dns": DNS | {"api_url": "https://jo:hush@a.org"}}, "dns.api_url", "password"),
        ({"acme_directory": "http://192.0.2.1/dir"}, "acme_directory", "use https://"),
        ({"acme_directory": "https://[a/dir"}, "acme_directory", "not valid"),
        ({"acme_email": "jo"}, "acme_email", "one address"),
        ({"trusted_proxies": ["10.0.0.0/33"]}, "trusted_proxies.0", "a network like"),
        ({"trusted_proxies": ["10.0.0.1/8"]}, "trusted_proxies.0", 'write "10.0.0.0/8"'),
        ({"trusted_proxies": ["cloudflair"]}, "trusted_proxies.0", '"cloudflare"'),
        ({"trusted_proxies": ["::/0"]}, "trusted_proxies.0", "forge"),
    ],
    ids=lambda each: str(each)[:50],
)
def test_a_mistake_names_its_key_and_the_way_out(entry: dict[str, Any], key: str, advice: str) -> None:
    (found,) = problems(with_entry(**entry))
    assert found.startswith(f"entry.{key} (line ")
    assert advice in found
    assert "hush" not in found


@pytest.mark.parametrize(
    "entry",
    [
        {"addresses": {}, "certificate": "own"},
        {"addresses": {}, "floating": {"address": "203.0.113.9", "hook": "hetzner"}},
        {"addresses": {}, "acme_directory": "http://[::1]:14000/dir"},
        {"dns": DNS | {"api_url": "http://localhost:8080"}},
        {"dns": DNS | {"provider": "rfc2136", "server": "192.0.2.53"}},
        {"trusted_proxies": ["198.51.100.0/24", "2001:db8::7"], "acme_email": "jo@example.org"},
    ],
    ids=str,
)
def test_settings_that_can_work_are_taken(entry: dict[str, Any]) -> None:
    assert site_of(parse_config(with_entry(**entry))) is not None


def test_an_application_machine_needs_an_address_and_a_name_that_fits_a_certificate() -> None:
    (found,) = problems(with_entry({"Web 1": {"host": "web.example.org"}}, addresses={}))
    assert '"Web 1" = ["203.0.113.1"] in [entry.addresses]' in found
    web = {"host": "203.0.113.9"}
    assert parse_config(with_entry({"web": web}, addresses={}, port=8008))
    for name, advice in (("entry.ams", "reserved"), ("w" * 59, "too long")):
        (found,) = problems(with_entry({name: web}, addresses={}))
        assert advice in found
        assert parse_config(changed(provision={"apps": {name: web}}))


WORDS = st.sampled_from(["ams", "fra", "wit", "web", "a.org", "ß.org", "::1", "1.2.3.4", ""])
LISTS = st.lists(WORDS | st.text("a.ß\u200d:/ 1", max_size=5), max_size=2)


@pytest.mark.slow
@settings(max_examples=25)
@given(LISTS, st.lists(WORDS, max_size=2), st.dictionaries(WORDS, LISTS, max_size=2))
def test_every_file_that_parses_has_a_site(
    domains: list[str], machines: list[str], addresses: dict[str, list[str]]
) -> None:
    entry = {"domains": ["b.org", *domains], "machines": machines, "addresses": addresses}
    with contextlib.suppress(ConfigInvalid):
        assert site_of(parse_config(changed(entry=entry | {"certificate": "own"}))) is not None


def test_the_sample_and_the_reference_explain_the_table_of_the_provider() -> None:
    nodes = tomlkit.parse(GOOD).unwrap()
    empty = render_sample_config(nodes)
    assert site_of(parse_config(empty)) is None
    assert "`ttl_s` = `60`" in str(render_settings_topic("entry.dns"))
    assert site_of(parse_config(empty + tomlkit.dumps({"entry": ENTRY | {"dns": DNS}}))) is not None
    assert tomllib.loads(render_sample_config(nodes | {"entry": ENTRY | {"dns": DNS}}))["entry"]["dns"] == DNS
    assert "## `[entry.dns]`" in render_reference_page()
    assert ": None" not in render_reference_page()


@pytest.mark.parametrize(
    ("domains", "spelled", "host"),
    [
        (["*.A.org.", "a.org"], "*.a.org", "a.org"),
        (["*.straße.de"], "*.xn--strae-oqa.de", "flightmode-probe.xn--strae-oqa.de"),
    ],
)
def test_a_wildcard_is_never_the_host_of_a_probe(domains: list[str], spelled: str, host: str) -> None:
    site = site_of(parse_config(with_entry(domains=domains, certificate="own")))
    assert site is not None
    assert (site.domains[0], site.host) == (spelled, host)


def test_the_staging_site_is_never_the_host_of_a_probe() -> None:
    site = EntrySite(("*.a.org", "staging.a.org"), (), staging_domain="staging.a.org")
    assert site.host == "flightmode-probe.a.org"
