"""A drain, an undrain and a maintenance are only complete when that was seen."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.model.web.entry import (
    AddressProbe,
    AppState,
    DnsProviderTrial,
    EntryRequests,
    MachineDrain,
    MaintenanceMode,
    SiteCertificate,
)
from flightmode.model.web.floating_address import FloatingRecord, FloatingSettings
from flightmode.parts.entry.checks.rules.readiness import list_readiness_waits
from flightmode.parts.entry.drain.rules.progress import (
    list_drain_caveats,
    list_drain_waits,
    list_general_caveats,
    list_maintenance_waits,
    list_undrain_waits,
)
from flightmode.parts.entry.state.rules.overview import longest_ttl_s, merge_overviews
from tests.unit.parts.entry.overviews import DOMAIN, ONE, REVISION, SITE, TWO, WELL, heard, ledger, probes, report

WHOLE_MACHINE, APP_ONLY = MachineDrain("web1"), MachineDrain("web1", app_only=True)
IDLE = AppState("web1", is_up=True, is_drained=True)
OWN, OTHER = report("web1", IDLE), report("web2", IDLE)
QUIET = replace(
    WELL,
    entries=heard(OWN, OTHER),
    wishes=EntryRequests((WHOLE_MACHINE,)),
    dns=ledger(TWO, removed_ago_s=60),
)
DEAD, DEAD_TWO = (
    AddressProbe(ONE, False, 15.0, "refused"),
    AddressProbe(TWO, False, 15.0, "refused"),
)
FLOATS = replace(SITE, ttl_s=None, floating=FloatingSettings("203.0.113.9", "hetzner"))


@pytest.mark.parametrize(
    ("change", "left"),
    [
        ({}, ""),
        ({"entries": heard(OWN, replace(OTHER, obeys=REVISION - 1))}, "web2 has not followed"),
        ({"entries": heard(OWN, report("web2"))}, "web2 still sends to web1"),
        ({"entries": heard(OWN, report("web2", replace(IDLE, under_way=1)))}, "1 request or Web"),
        ({"entries": heard(OWN)}, "web2 does not report"),
        ({"entries": heard(OWN) + heard(OTHER, ago_s=16)}, "web2 does not report"),
        ({"entries": heard(OWN, replace(OTHER, is_running=False))}, "HAProxy on web2"),
        ({"entries": heard(OWN), "probes": probes(DEAD_TWO)}, ""),
        ({"entries": heard(OWN), "probes": probes(DEAD_TWO)[:1]}, "web2 does not report"),
        ({"entries": heard(OWN), "probes": probes(replace(DEAD_TWO, for_s=14))}, "not report"),
        ({"entries": heard(OWN), "probes": probes(replace(DEAD_TWO, is_reached=True))}, "report"),
        ({"entries": (), "probes": probes(DEAD, DEAD_TWO)}, "all entries are down"),
        ({"wishes_revision": REVISION - 1}, "etcd"),
        ({"dns": ledger(ONE, TWO)}, f"{ONE} is still in DNS"),
        ({"dns": ledger(ONE)}, "the last address is never removed"),
        ({"dns": replace(ledger(ONE, TWO), problem="HTTP 403")}, "HTTP 403"),
        ({"dns": replace(QUIET.dns, wall_s=WELL.wall_s - 181)}, "no node knows"),
        ({"site": replace(SITE, domains=(DOMAIN, "example.org"))}, "no node knows"),
        ({"dns": ledger(TWO, removed_ago_s=59)}, "for another 1.0 s"),
        ({"dns": ledger(TWO, removed_ago_s=60, ttl_s=90)}, "for another 30 s"),
        ({"dns": ledger(TWO)}, "for another 60 s"),
        ({"entries": heard(replace(OWN, under_way=2), OTHER)}, "clients that ignore the TTL"),
        ({"site": FLOATS, "floating": FloatingRecord("203.0.113.9", holder="web1")}, "still on"),
        ({"site": FLOATS, "floating": FloatingRecord("203.0.113.9", holder="web2")}, ""),
    ],
)
def test_a_drain_waits_for_whatever_was_not_seen(change: dict[str, Any], left: str) -> None:
    waits = list_drain_waits(replace(QUIET, **change), WHOLE_MACHINE, REVISION)
    assert [left in each.text for each in waits] == ([True] if left else [])


def test_old_records_prove_nothing() -> None:
    seen = replace(QUIET, records_ago_s=31, entries=heard(OWN), probes=probes(DEAD_TWO))
    assert [each.topic for each in list_drain_waits(seen, WHOLE_MACHINE, REVISION)] == [
        "etcd",
        "entry",
        "dns",
    ]


def test_without_a_recorded_removal_the_ttl_counts_from_the_first_look() -> None:
    assert not list_drain_waits(replace(QUIET, dns=ledger(TWO)), WHOLE_MACHINE, REVISION, seen_out_s=60)


def test_the_ttl_only_begins_when_the_name_servers_have_the_change() -> None:
    seen = replace(QUIET, dns=ledger(TWO))
    measured = DnsProviderTrial("wit", "1", servers=(("ns1", 2.0), ("ns2", 40.0), ("ns3", None)))
    for slow in (
        replace(seen, site=replace(SITE, publish_s=40)),
        replace(seen, trials=(measured,)),
    ):
        assert [each.topic for each in list_drain_waits(slow, WHOLE_MACHINE, REVISION, 99)] == ["ttl"]
        assert not list_drain_waits(slow, WHOLE_MACHINE, REVISION, 100)


def test_a_drain_that_leaves_the_address_says_that_customers_still_come() -> None:
    busy = replace(OWN, under_way=3, requests=9)
    seen = replace(QUIET, dns=ledger(ONE, TWO), entries=heard(busy, OTHER))
    unmanaged = replace(seen, site=replace(SITE, ttl_s=None))
    assert list_drain_waits(seen, APP_ONLY, REVISION) == list_drain_waits(unmanaged, WHOLE_MACHINE, REVISION) == []
    assert "Customers still connect" in list_drain_caveats(seen, APP_ONLY)[0]
    assert "does not manage your DNS" in list_drain_caveats(unmanaged, WHOLE_MACHINE)[0]
    assert "ignore the TTL" in list_drain_caveats(seen, WHOLE_MACHINE)[0]
    assert list_drain_caveats(QUIET, WHOLE_MACHINE) == []


@pytest.mark.parametrize(
    ("change", "left"),
    [
        ({}, ""),
        ({"entries": heard(report("web1"), OTHER)}, "web2 does not send to web1"),
        ({"entries": heard(report("web1"), report("web2", obeys=-1))}, "web2 has not followed"),
        ({"entries": heard(report("web1"), report("web2", apps=()))}, "does not know web1"),
        ({"entries": heard(report("web1", AppState("web1", False)), report("web2"))}, "health"),
        ({"entries": heard(report("web1", AppState("web1", True, is_unsettled=True)), report("web2"))}, "just failed"),
        ({"entries": heard(report("web2")), "probes": probes(DEAD)}, "web1 is down"),
        ({"entries": heard(report("web1")), "probes": probes(DEAD_TWO)}, ""),
        ({"dns": ledger(TWO)}, f"{ONE} is not in DNS"),
        ({"dns": ledger(TWO), "site": replace(SITE, ttl_s=None)}, ""),
    ],
)
def test_an_undrain_waits_until_the_machine_gets_customers(change: dict[str, Any], left: str) -> None:
    waits = list_undrain_waits(replace(WELL, **change), "web1", REVISION)
    assert [left in each.text for each in waits] == ([True] if left else [])


def test_maintenance_waits_for_each_living_entry_and_names_a_dead_one() -> None:
    half = replace(WELL, entries=heard(report("web1", in_maintenance=True), report("web2")))
    assert [each.machine for each in list_maintenance_waits(half, REVISION, on=True)] == ["web2"]
    assert [each.machine for each in list_maintenance_waits(half, REVISION, on=False)] == ["web1"]
    alone = replace(half, entries=half.entries[:1], probes=probes(DEAD_TWO))
    assert not list_maintenance_waits(alone, REVISION, on=True)
    assert list_general_caveats(alone) == ["The entry on web2 is down. It follows when it is back."]


@pytest.mark.parametrize(
    ("change", "left"),
    [
        ({}, ""),
        ({"wishes_revision": REVISION + 1}, ""),
        ({"wishes": EntryRequests((WHOLE_MACHINE,))}, "web1 is drained"),
        ({"wishes": EntryRequests(maintenance=MaintenanceMode())}, "maintenance is on"),
        ({"probes": probes(DEAD)}, "fails: refused"),
        ({"dns": ledger(ONE)}, f"{TWO} is not in DNS"),
        ({"entries": heard(report("web1"), report("web2", fingerprint=""))}, "certificate"),
        ({"entries": heard(report("web1"), report("web2", ends_wall_s=1.0))}, "certificate"),
        ({"entries": heard(report("web1"), report("web2", fingerprint="old"))}, "newest"),
        ({"certificate": SiteCertificate(fingerprint="abc", domains=("old.example",))}, DOMAIN),
        ({"certificate": SiteCertificate(), "site": replace(SITE, has_own_certificate=True)}, ""),
        ({"entries": heard(report("web1"), report("web2", problem="a typo"))}, "a typo"),
        ({"entries": heard(report("web1"), report("web2", in_maintenance=True))}, "still shows"),
    ],
)
def test_the_site_is_ready_when_every_machine_serves(change: dict[str, Any], left: str) -> None:
    waits = list_readiness_waits(replace(WELL, **change))
    assert [left in each.text for each in waits] == ([True] if left else [])


def test_the_nodes_answers_give_the_newest_records_and_each_newest_report() -> None:
    cut_off = replace(WELL, records_ago_s=99, wishes_revision=9, entries=heard(OWN, ago_s=0.1))
    behind = replace(WELL, records_ago_s=0.1, wishes_revision=REVISION - 1)
    seen = merge_overviews([cut_off, behind, WELL])
    assert seen == replace(WELL, entries=(cut_off.entries[0], WELL.entries[1]))


def test_a_drain_waits_for_a_ttl_that_was_long_until_just_now() -> None:
    seen = replace(QUIET, dns=replace(QUIET.dns, cached_until_wall_s=QUIET.wall_s + 3000))
    assert [each.topic for each in list_drain_waits(seen, WHOLE_MACHINE, REVISION, 600.0)] == ["ttl"]
    assert longest_ttl_s(seen) == 3000
