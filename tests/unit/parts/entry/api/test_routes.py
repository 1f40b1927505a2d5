"""The entries' reports and orders, and people's drains, through the API."""

import asyncio
from dataclasses import replace

import pytest

from flightmode.model.web.entry import (
    EntryOrders,
    EntryRequests,
    MachineDrain,
    SiteCertificate,
)
from flightmode.parts.entry.api.endpoint_definitions import EntryAnswer
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.rules.overview import has_fresh_records
from flightmode.store.audit_log import read_audit_log
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import Api
from tests.unit.asgi import call
from tests.unit.parts.entry.api.routes_setup import SECRETS, SITE, Node
from tests.unit.views import WALL_S
from tests.wait import until


async def test_only_an_entry_that_lacks_the_certificate_gets_its_key() -> None:
    node = Node()
    await node.store_certificate()
    lacks, has = await node.read_report("web1"), await node.read_report("web2", fingerprint="abc")
    assert lacks == EntryOrders(lacks.revision if lacks else 0, 0, EntryRequests(), "thumb", "abc", SECRETS.pem)
    assert has == replace(lacks, pem="")
    assert (await node.overview()).certificate == SiteCertificate(thumbprint="thumb", fingerprint="abc")


async def test_a_site_with_its_own_certificate_gets_none_that_was_ordered_before() -> None:
    node = Node(replace(SITE, has_own_certificate=True))
    await node.store_certificate()
    orders = await node.read_report("web1")
    assert orders is not None
    assert (orders.pem, orders.fingerprint) == ("", "")


async def test_an_entry_can_not_report_about_another() -> None:
    node, body = Node(), {"report": {"machine": "web2"}}
    reply = await call(node.app, "POST", "/entry/report", body, certificate="entry.web1")
    assert (reply.status, (await node.overview()).entries) == (403, ())


async def test_the_entries_hurry_for_a_while_only_if_the_owner_asks_for_it() -> None:
    node = Node()
    for query, passed_s, is_awaited in (("", 0, False), ("hurry", 29, True), ("", 1, False)):
        await call(node.app, "GET", "/entry", query=query, certificate="operator")
        node.now_s += passed_s
        await node.entries.refresh_from_etcd()
        orders = await node.read_report("web1")
        assert orders is not None
        assert orders.is_awaited == is_awaited


async def test_an_entry_that_waits_for_news_hears_of_a_drain_and_of_nothing_else() -> None:
    node = Node()
    await node.read_report("web2")
    waiting = asyncio.create_task(call(node.app, "GET", "/entry/news", query="known=0", certificate="entry.web1"))
    await node.store_certificate()
    assert not (await asyncio.wait([waiting], timeout=0.05))[0]
    drained = await node.read_request("drain", machine="web1")
    assert (await waiting).json == {"revision": drained.json["revision"]}


async def test_orders_need_a_fresh_copy() -> None:
    node = Node()
    assert await node.read_report("web1") is None
    await node.entries.refresh_from_etcd()
    node.now_s += 30
    assert await node.read_report("web1") is not None
    node.now_s += 1
    assert await node.read_report("web1") is None
    assert not has_fresh_records(await node.overview())


async def test_a_drain_can_be_marked_as_that_of_a_machine_that_has_missed_a_deploy() -> None:
    node = Node()
    await node.read_report("web2")
    for is_behind in (False, True, False):
        await node.read_request("drain", machine="web1", is_behind=is_behind)
    assert [each.is_behind for each in (await node.overview()).wishes.drains] == [True]


async def test_a_drain_reaches_the_orders_and_the_audit_log_and_may_be_repeated() -> None:
    node = Node()
    await node.read_report("web2")
    assert (await node.overview()).wishes == EntryRequests()
    for verb, drains in (("drain", (MachineDrain("web1", "operator", WALL_S),)), ("undrain", ())):
        first, again = (
            await node.read_request(verb, machine="web1"),
            await node.read_request(verb, machine="web1"),
        )
        assert (first.status, again.status, first.json) == (202, 202, again.json)
        orders = await node.read_report("web2")
        assert orders is not None
        assert (orders.wishes.drains, orders.wishes_revision) == (drains, first.json["revision"])
        assert (await node.overview()).wishes.drains == drains
    log = (await read_audit_log(node.store, "main")).deeds.deeds
    assert [(e.who, e.what) for e in log] == [
        ("operator", "drain web1"),
        ("operator", "undrain web1"),
    ]


async def test_of_two_drains_at_once_on_two_nodes_one_is_refused() -> None:
    etcd = MemoryCluster()
    one, other = Node(etcd=etcd), Node(etcd=etcd)
    await asyncio.gather(one.read_report("web1"), other.read_report("web1"))
    replies = await asyncio.gather(
        one.read_request("drain", machine="web1"), other.read_request("drain", machine="web2")
    )
    assert [each.status for each in replies] == [202, 409]
    error = replies[1].json["error"]
    assert (error["code"], error["hint"]) == ("FM740", "flightmode maintenance on")
    assert len((await one.records.read()).wishes.value.drains) == 1


@pytest.mark.parametrize(
    ("reports", "age_s", "reason"),
    [
        ({}, 0, "no entry has reported on the application on web2"),
        ({"web2": ""}, 20, "no entry has reported on the application on web2"),
        ({"web1": "", "web2": "web2"}, 0, "the application on web2 is down"),
        ({"web1": "web2"}, 0, "the application on web2 is down"),
        ({"web1": "web2", "web2": ""}, 0, "web1 can't reach the application on web2"),
    ],
)
async def test_a_drain_needs_another_application_that_is_known_to_be_up(
    reports: dict[str, str], age_s: float, reason: str
) -> None:
    node = Node()
    for machine, down in reports.items():
        await node.read_report(machine, down)
    node.now_s += age_s
    reply = await node.read_request("drain", machine="web1")
    assert reply.status == 409
    assert reason in reply.json["error"]["message"]


async def test_the_drain_of_a_machine_that_has_left_does_not_count_and_can_be_ended() -> None:
    node = Node()
    await node.records.compare_and_swap((await node.records.read()).wishes, EntryRequests((MachineDrain("old"),)))
    await node.read_report("web2")
    assert (await node.read_request("drain", machine="web1", app_only=True)).status == 202
    assert [each.machine for each in (await node.overview()).wishes.drains] == ["web1"]
    assert (await node.read_request("undrain", machine="old")).status == 202
    for verb in ("drain", "undrain"):
        reply = await node.read_request(verb, machine="old")
        assert (reply.status, reply.json["error"]["message"][-10:]) == (400, "web1, web2")


async def test_maintenance_and_a_trial_leave_each_other_alone() -> None:
    node = Node()
    await node.read_request("maintenance", on=True)
    trial = (await node.read_request("trial")).json["trial"]
    assert (await node.overview()).wishes.maintenance is not None
    await node.read_request("maintenance", on=False)
    assert (await node.overview()).wishes == EntryRequests(trial=trial) != EntryRequests()
    assert (await Node(replace(SITE, ttl_s=None)).read_request("trial")).status == 400


async def test_a_node_follows_what_another_has_written() -> None:
    etcd = MemoryCluster()
    one, other = Node(etcd=etcd), Node(etcd=etcd)
    following = asyncio.create_task(other.entries.keep_refreshed())
    await until(lambda: has_fresh_records(other.entries.overview()))
    await one.read_request("maintenance", on=True)
    await until(lambda: other.entries.overview().wishes.maintenance is not None)
    following.cancel()


async def test_a_cluster_without_an_entry_says_so() -> None:
    reply = await Api().post("/entry/undrain", {"machine": "web1"})
    assert (reply.status, reply.json["error"]["hint"]) == (404, "flightmode provision")


async def test_a_node_knows_how_old_the_orders_are_and_when_a_maintenance_ended() -> None:
    node = Node()
    await node.read_request("maintenance", on=True)
    node.now_s += 9
    await node.entries.refresh_from_etcd()
    seen = await node.overview()
    assert (seen.orders_ago_s, seen.maintenance_ago_s) == (9, None)
    await node.read_request("maintenance", on=False)
    node.now_s += 2
    await node.store_certificate()
    seen = await node.overview()
    assert (seen.orders_ago_s, seen.maintenance_ago_s) == (0, 2)


async def test_a_node_learns_of_an_entry_from_another_but_keeps_its_own_newer_report() -> None:
    one, other = Node(), Node()
    await one.read_report("web1")
    await one.read_report("web2")
    one.now_s += 3
    await other.read_report("web1", problem="newer")
    assert other.entries.has_late_report()
    reply = await call(one.app, "GET", "/entry", certificate="fra")
    for each in EntryAnswer.model_validate_json(reply.body).root.entries:
        other.entries.store_report(each)
    heard = [(each.ago_s, each.report.problem) for each in (await other.overview()).entries]
    assert (heard, other.entries.has_late_report()) == ([(0, "newer"), (3, "")], False)


async def test_reports_reach_the_status_and_the_metrics() -> None:
    node = Node()
    await node.store_certificate()
    await node.read_report("web1", requests=40, failed=30, failing_s=30.0)
    status = (await call(node.app, "GET", "/status", certificate="operator")).json
    assert (status["customers"], status["findings"][0]["code"]) == ("hurt", "FM747")
    metrics = (await call(node.app, "GET", "/metrics")).body.decode()
    assert 'flightmode_entry_failed_ratio{machine="web1"} 0.75' in metrics
    assert 'flightmode_entry_serving{machine="web2"} 0.0' in metrics
    assert "flightmode_entry_in_dns{" not in metrics


async def test_a_node_follows_a_new_etcd_whose_revisions_are_lower() -> None:
    node = Node()
    for on in (True, False, True):
        await node.read_request("maintenance", on=on)
    node.entries.records = EntryRecords(MemoryStore(MemoryCluster()), "main")
    node.now_s += 31
    await node.entries.refresh_from_etcd()
    orders = await node.read_report("web1")
    assert orders is not None
    assert orders.wishes == EntryRequests()
