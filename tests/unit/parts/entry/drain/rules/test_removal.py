"""Tests when a machine that has left `entry.machines` may lose its entry."""

from dataclasses import replace

from flightmode.model.web.entry import DnsChange, DnsDutyState, DnsRecordSet, EntryMachine, EntrySite
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.model.web.floating_address import FloatingRecord, FloatingSettings
from flightmode.parts.entry.drain.rules.removal import list_removal_waits

NOW_S, NAME, STAYS, GOES = 10_000.0, "shop.example.org", "203.0.113.1", "203.0.113.2"
SITE = EntrySite((NAME,), (EntryMachine("ams", "10.0.0.1", (STAYS,)),), ttl_s=60)


def seen(*values: str, removed_ago_s: float = 61.0) -> EntryOverview:
    change = DnsChange(NOW_S - removed_ago_s, "wit", NAME, GOES, "fra", False, "")
    ledger = DnsDutyState("wit", NOW_S, (DnsRecordSet(NAME, "A", values),), NOW_S, changes=(change,))
    return EntryOverview(SITE, NOW_S, records_ago_s=0.0, dns=ledger)


def topics(overview: EntryOverview) -> list[str]:
    return [each.topic for each in list_removal_waits(overview, "fra", [GOES])]


def test_an_entry_stays_until_its_address_has_been_out_of_dns_for_the_ttl() -> None:
    assert topics(seen(STAYS, GOES)) == ["dns"]
    assert "no other entry is healthy" in list_removal_waits(seen(GOES), "fra", [GOES])[0].text
    assert topics(seen(STAYS, removed_ago_s=59.0)) == ["ttl"]
    assert topics(seen(STAYS)) == []


def test_it_waits_for_the_name_servers_and_for_the_ttl_that_they_serve() -> None:
    gone = seen(STAYS)
    assert topics(replace(gone, site=replace(SITE, publish_s=60))) == ["ttl"]
    longer = replace(gone.dns, records=(DnsRecordSet(NAME, "A", (STAYS,), 300),))
    assert topics(replace(gone, dns=longer)) == ["ttl"]


def test_the_rare_reads_of_an_idle_steward_are_enough() -> None:
    gone = seen(STAYS)
    for ago_s, left in ((600, []), (800, ["dns"])):
        assert topics(replace(gone, dns=replace(gone.dns, read_wall_s=NOW_S - ago_s))) == left


def test_old_news_prove_nothing() -> None:
    assert topics(replace(seen(STAYS), records_ago_s=None)) == ["dns"]
    assert topics(replace(seen(STAYS), wall_s=NOW_S + 1000)) == ["dns"]


def test_the_nodes_must_know_that_it_has_left() -> None:
    assert [each.topic for each in list_removal_waits(seen(), "ams", [STAYS])] == ["orders"]


def test_an_address_that_another_entry_has_now_may_stay() -> None:
    assert list_removal_waits(seen(STAYS), "fra", [STAYS]) == []


def test_a_floating_address_must_be_on_another_machine() -> None:
    site = replace(SITE, ttl_s=None, floating=FloatingSettings("203.0.113.9", "own"))
    for holder, left in (("fra", ["floating"]), ("", ["floating"]), ("ams", [])):
        record = FloatingRecord("203.0.113.9", holder=holder)
        assert topics(replace(seen(), site=site, floating=record)) == left
