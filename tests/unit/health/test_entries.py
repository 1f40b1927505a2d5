"""The findings about the web entry, and the verdict that follows from them."""

import json
from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import encode_status, redact_status
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.web.entry import (
    AddressProbe,
    DnsChange,
    DnsDutyState,
    DnsRecordSet,
    EntryRequests,
    FailoverTrial,
    SiteCertificate,
)
from tests.house.typable import is_a_command
from tests.unit.health.customers_setup import WAITING, with_leader
from tests.unit.health.sites import A1, A2, DAY_S, DOMAIN, SHOP, Shop
from tests.unit.views import WALL_S

THREE = Shop.of("web1", "web2", "web3")
NODES = Shop.of("ams", "fra")
UNMANAGED = SHOP.site(ttl_s=None).but(dns=DnsDutyState())
OWN = SHOP.site(has_own_certificate=True).but(certificate=SiteCertificate())
NEW_ETCD = SHOP.but(certificate=SiteCertificate())
FRESH = NEW_ETCD.reports(fingerprint="")
FAILED_OVER = SHOP.loses("web1").publishes(A2)
REBOOTS = SHOP.drains("web1", 300).loses("web1")
ERRORS = SHOP.reports("web1", requests=100, failed=25, failing_s=20.0)
REFUSED = {"problem": "refused", "problem_wall_s": WALL_S - 7200}
STAGED = SHOP.site(domains=(DOMAIN, "s.example"), staging_domain="s.example").certificate(**REFUSED)
SIX = "2001:db8::1"


def own_certificate(*, days: float, days_left: float) -> Shop:
    ends_wall_s = WALL_S + days_left * DAY_S
    return OWN.reports(begins_wall_s=ends_wall_s - days * DAY_S, ends_wall_s=ends_wall_s)


def removed(ago_s: float) -> Shop:
    change = DnsChange(WALL_S - ago_s, "wit", DOMAIN, A1, "web1", False, "it failed")
    return FAILED_OVER.dns(changes=(change,))


def with_ipv6(*addresses: str, **looks: AddressProbe) -> Shop:
    """Give the entry on ams these addresses.  Only the nodes in `looks` have IPv6."""
    first, second = NODES.seen.site.machines
    probes = (
        replace(each, looks=(*each.looks, looks[each.node])) if each.node in looks else each
        for each in NODES.seen.probes
    )
    four = tuple(each for each in (*addresses, A2) if each != SIX)
    records = DnsRecordSet(DOMAIN, "A", four, 60), DnsRecordSet(DOMAIN, "AAAA", (SIX,), 60)
    shop = NODES.site(machines=(replace(first, addresses=addresses), second))
    return shop.but(probes=tuple(probes)).dns(records=records)


PASSES, FAILS = AddressProbe(SIX, True, 600.0), AddressProbe(SIX, False, 600.0, "no answer")

# Each case has the verdict, and the codes.  `!` marks an alarm, and `!!` one that hurts.
CASES: dict[str, tuple[Shop, str]] = {
    "all is well": (SHOP, "served"),
    "the nodes are the entries": (NODES, "served"),
    "one entry is configured": (Shop.of("web1"), "served FM745!"),
    "no provider is configured": (UNMANAGED, "served FM759!"),
    # Entries
    "one node alone can't reach an entry": (SHOP.fails(A1, by="ams"), "served"),
    "HAProxy restarts": (SHOP.fails(A1, 9), "served"),
    "a machine has just died": (SHOP.loses("web1", 16), "hurt FM746!!"),
    "a dead machine is out of DNS": (FAILED_OVER, "served FM741!"),
    "a dead node's proxy is no harm": (NODES.loses("ams").publishes(A2), "served FM741!"),
    "one of three is dead": (THREE.loses("web3").publishes(A1, A2), "served FM741"),
    "the survivor's proxy dies too": (FAILED_OVER.proxy("web2", 30), "hurt FM683!! FM741!"),
    "a dead address may be in DNS": (SHOP.loses("web1").dns(records=()), "hurt FM746!!"),
    "nothing removes a dead address": (UNMANAGED.loses("web1"), "hurt FM746!! FM759!"),
    "a new machine waits for provision": (
        UNMANAGED.loses("web1").but(entries=FAILED_OVER.seen.entries[1:]).just_provisioned(),
        "unknown FM759! FM741",
    ),
    "a firewall blocks one entry": (SHOP.fails(A1).publishes(A2), "served FM741!"),
    "a firewall blocks all": (SHOP.fails(A1).fails(A2), "hurt FM744!!"),
    "a controller is silent": (SHOP.reports("web1", ago_s=16), "unknown FM742"),
    "HAProxy does not answer": (SHOP.reports("web1", is_running=False), "unknown FM742"),
    "a machine is cut off, but not from customers": (
        SHOP.app("web1", is_up=False).reports("web1", ago_s=60).proxy("web1", 60),
        "hurt FM683!! FM742!",
    ),
    # Applications
    "one application is down": (SHOP.app("web1", is_up=False), "served FM743!"),
    "a link is broken": (SHOP.app("web1", "web2", is_up=False), "served FM743"),
    "a proxy dies beside its application": (SHOP.proxy("web1", 30), "hurt FM683!!"),
    "a proxy dies with its application": (
        SHOP.app("web1", is_up=False).proxy("web1", 30),
        "served FM743! FM683",
    ),
    "all applications restart": (SHOP.without_apps(14), "unknown FM744"),
    "all applications are down": (SHOP.without_apps(15), "hurt FM744!!"),
    "their errors are the same finding": (ERRORS.without_apps(), "hurt FM744!!"),
    "the application was never started": (
        FRESH.without_apps().publishes().dns(owned=()),
        "unknown FM758",
    ),
    "it was never started, with a certificate of one's own": (
        OWN.without_apps().publishes().dns(owned=()),
        "unknown FM758",
    ),
    "it was started before, with a certificate of one's own": (OWN.without_apps(), "hurt FM744!!"),
    # Requests
    "a quarter of the requests fail": (ERRORS, "hurt FM747!!"),
    "one page is broken": (ERRORS.reports("web1", failed=24, failing_s=9999.0), "served"),
    "a failover leaves a burst": (ERRORS.reports("web1", failed=90, failing_s=15.0), "served"),
    "a scanner is alone at night": (ERRORS.reports("web1", requests=9, failed=9), "served"),
    # Without etcd
    "etcd is down": (SHOP.without_etcd(), "served FM660!"),
    "etcd and all applications are down": (
        SHOP.without_apps().without_etcd(),
        "hurt FM744!! FM660!",
    ),
    "etcd is lost after a failover": (FAILED_OVER.without_etcd(), "served FM742! FM660!"),
    "the records can't be read": (SHOP.but(records_ago_s=None), "unknown FM749"),
    # DNS
    "the provider fails": (SHOP.dns(problem="HTTP 403"), "served FM748!"),
    "the duty is silent": (SHOP.dns(wall_s=WALL_S - 181), "served FM748!"),
    "the duty never ran": (SHOP.but(dns=DnsDutyState()), "served FM748!"),
    "two nodes probe": (SHOP.but(probes=SHOP.seen.probes[1:]), "served"),
    "one of those two is the entry": (NODES.but(probes=NODES.seen.probes[1:]), "served FM749!"),
    "one node probes": (SHOP.but(probes=SHOP.seen.probes[2:]), "served FM749!"),
    "no node probes": (SHOP.but(probes=()), "unknown FM749!"),
    "an address is foreign": (SHOP.publishes(A1, A2, "203.0.113.9"), "served FM750"),
    "all addresses are foreign": (SHOP.publishes("203.0.113.9"), "unknown FM750"),
    "the TTL is at its limit": (SHOP.publishes(A1, A2, ttl_s=300), "served"),
    "the TTL is long": (SHOP.publishes(A1, A2, ttl_s=301), "served FM750"),
    "the TTL was long": (SHOP.dns(cached_until_wall_s=WALL_S + 301), "served FM750"),
    "that is nearly over": (SHOP.dns(cached_until_wall_s=WALL_S + 300), "served"),
    "clients remember a dead address": (removed(59), "unknown FM741!"),
    "they have forgotten it": (removed(60), "served FM741!"),
    "they remember it for long": (
        removed(60).dns(cached_until_wall_s=WALL_S + 301),
        "hurt FM746!! FM750",
    ),
    "one other node has IPv6": (with_ipv6(A1, SIX, fra=PASSES), "served"),
    "IPv6 fails for that node": (with_ipv6(A1, SIX, ams=PASSES, fra=FAILS), "unknown FM749"),
    "no other node has IPv6": (with_ipv6(A1, SIX, ams=PASSES), "served FM749"),
    "only one machine has IPv4": (with_ipv6(SIX, fra=PASSES, wit=PASSES), "served FM745!"),
    "a working address is missing": (SHOP.publishes(A1), "served FM750"),
    "all addresses are missing": (SHOP.publishes(), "unknown FM750 FM750"),
    # Certificates
    "the first order is under way": (FRESH, "unknown FM751"),
    "the first order keeps failing": (FRESH.certificate(**REFUSED), "hurt FM751!!"),
    "it fails while an earlier certificate serves": (
        NEW_ETCD.certificate(**REFUSED),
        "unknown FM751",
    ),
    "and that one expires soon": (NEW_ETCD.reports(ends_wall_s=WALL_S + DAY_S), "unknown FM751!"),
    "the site fails after etcd was made anew": (NEW_ETCD.without_apps(), "hurt FM744!! FM751"),
    "a domain was added": (SHOP.certificate(domains=("old.example",)), "unknown FM751"),
    "the renewal is just due": (SHOP.expires(30 * DAY_S - 600), "served"),
    "the renewal is overdue": (SHOP.expires(29 * DAY_S), "served FM752"),
    "an early renewal fails": (SHOP.certificate(**REFUSED), "served FM752"),
    "six days are left": (SHOP.expires(6 * DAY_S), "served FM752!"),
    "the staging name blocks the order": (STAGED, "served FM751"),
    "and the renewal": (STAGED.expires(29 * DAY_S), "served FM751 FM752"),
    "until six days are left": (STAGED.expires(6 * DAY_S), "served FM752! FM751"),
    "a short certificate is young": (SHOP.expires(5 * DAY_S, 6 * DAY_S), "served"),
    "a short certificate is overdue": (SHOP.expires(1.5 * DAY_S, 6 * DAY_S), "served FM752"),
    "a short certificate is nearly over": (SHOP.expires(DAY_S / 2, 6 * DAY_S), "served FM752!"),
    "an entry has an old one": (SHOP.reports("web1", fingerprint="old"), "served FM753"),
    "the new one is on its way": (SHOP.reports(fingerprint="old").but(orders_ago_s=9.0), "served"),
    "an entry serves an expired one": (
        SHOP.reports("web1", fingerprint="old", ends_wall_s=WALL_S - 1),
        "hurt FM751!! FM753",
    ),
    "one's own lasts": (OWN, "served"),
    "one's own ends in weeks": (OWN.reports(ends_wall_s=WALL_S + 20 * DAY_S), "served FM754"),
    "one's own ends in days": (OWN.reports(ends_wall_s=WALL_S + 6 * DAY_S), "served FM754!"),
    "one's own of 64 days is due for certbot": (own_certificate(days=64, days_left=20), "served"),
    "one's own of 45 days is due for certbot": (own_certificate(days=45, days_left=14), "served"),
    "one's own of 45 days is late": (own_certificate(days=45, days_left=11), "served FM754"),
    "one's own of 6 days is due for certbot": (own_certificate(days=6, days_left=2), "served"),
    "one's own of 6 days is late": (own_certificate(days=6, days_left=1.4), "served FM754"),
    "one's own of 6 days ends today": (own_certificate(days=6, days_left=0.9), "served FM754!"),
    "one's own of a year ends in weeks": (own_certificate(days=365, days_left=20), "served FM754"),
    "one's own is old on one entry": (OWN.reports("web1", ends_wall_s=WALL_S + 9), "served FM753"),
    "a peer certificate ends": (
        SHOP.reports("web1", peer_ends_wall_s=WALL_S + 29 * DAY_S),
        "served FM754",
    ),
    # Drains
    "one of two is drained": (SHOP.drains("web1", 60).publishes(A2), "served FM755!"),
    "one of three is drained": (THREE.drains("web3", 60), "served FM755"),
    "a drained machine reboots": (REBOOTS.publishes(A2), "served FM755!"),
    "it reboots while it is in DNS": (REBOOTS, "hurt FM746!! FM755!"),
    "it reboots, and the user keeps DNS": (REBOOTS.site(ttl_s=None), "served FM755! FM759!"),
    "it does not come back": (
        REBOOTS.publishes(A2).drains("web1", 3600),
        "served FM755! FM741!",
    ),
    "an entry ignores the drain": (SHOP.reports("web1", obeys=6), "served FM757"),
    "it has not had the time": (SHOP.reports("web1", obeys=6).but(orders_ago_s=9.0), "served"),
    "HAProxy refuses its settings": (SHOP.reports("web1", problem="no"), "served FM757"),
    # Maintenance
    "maintenance is on": (SHOP.maintains(60), "maintenance FM756"),
    "everything is stopped for it": (
        ERRORS.maintains(3599).without_apps().proxy("web1", 99).website_fails(),
        "maintenance FM756",
    ),
    "another website is down meanwhile": (
        SHOP.maintains(60).website_fails(is_ours=False),
        "hurt FM684!! FM756",
    ),
    "only the entries know of it": (
        SHOP.maintains(60).but(wishes=EntryRequests()).without_etcd(),
        "maintenance FM660! FM756",
    ),
    "it was forgotten": (SHOP.maintains(3600), "hurt FM756!!"),
    "it has just ended": (
        SHOP.website_fails().proxy("web1", 1, WAITING).but(maintenance_ago_s=44.0),
        "unknown FM975 FM686",
    ),
    "the site does not recover from it": (
        SHOP.website_fails().but(maintenance_ago_s=45.0),
        "hurt FM684!!",
    ),
    "a dead controller leaves the page on": (
        SHOP.reports("web1", ago_s=99, in_maintenance=True),
        "hurt FM757!! FM742",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_the_findings_and_the_verdict_follow_the_evidence(name: str) -> None:
    shop, expected = CASES[name]
    found = shop.status()
    codes = (e.code + "!" * ((e.level == "alarm") + e.hurts) for e in found.findings)
    assert " ".join((found.customers, *codes)) == expected
    assert ("can survive any single failure" in found.headline) is found.green is (expected == "served")
    assert ("and your customers are served" in found.headline) is expected.startswith("served ")
    assert all(is_a_command(each.remedy) for each in found.findings)


@pytest.mark.parametrize(
    ("shop", "ending"),
    [
        (FAILED_OVER, "but the next failure would stop them"),
        (SHOP.expires(DAY_S), "but a certificate expires soon"),
        (SHOP.maintains(60), "your customers get the maintenance page"),
    ],
)
def test_the_headline_says_what_is_at_stake(shop: Shop, ending: str) -> None:
    assert shop.status().headline.endswith(ending)


def test_without_a_primary_the_failed_requests_are_not_a_second_finding() -> None:
    found = replace(ERRORS, etcd=with_leader(run=PostgresRunState.STOPPED)).status()
    assert [each.code for each in found.findings if each.hurts] == ["FM652"]


def test_if_only_a_drained_application_is_up_the_remedy_is_to_undrain_it() -> None:
    shop = SHOP.drains("web1", 60).app("web2", is_up=False).fails(A1).fails(A2)
    first = shop.status().findings[0]
    assert (first.code, first.remedy) == ("FM744", "flightmode undrain web1")


def test_an_entry_s_text_can_not_forge_a_line() -> None:
    (finding,) = SHOP.reports("web1", problem="a\n\x1b[2J" * 999).status().findings
    assert finding.what.isprintable()
    assert len(finding.what) < 1000


def test_a_stranger_does_not_learn_the_domain() -> None:
    status = FRESH.status()
    assert DOMAIN in json.dumps(encode_status(status))
    assert DOMAIN not in json.dumps(encode_status(redact_status(status)))


def test_a_machine_that_has_missed_a_deploy_is_not_to_be_undrained() -> None:
    shop = SHOP.drains("web1", 60)
    behind = replace(shop.seen.wishes.drains[0], is_behind=True)
    shop = shop.but(wishes=replace(shop.seen.wishes, drains=(behind,)))
    (found,) = (each for each in shop.status().findings if each.code == "FM755")
    assert "has missed a deploy" in found.what
    assert found.remedy == "flightmode provision"


def test_an_address_is_not_missed_while_preflight_has_it_out() -> None:
    def is_missed(trial: FailoverTrial) -> bool:
        return not SHOP.publishes(A2).dns(trials=(trial,)).status().green

    out = FailoverTrial("1", DOMAIN, A1, was_removed=True)
    assert (is_missed(out), is_missed(replace(out, problem="HTTP 500"))) == (False, True)
