"""Drills through the API, with the stewards' duty behind it."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.reachability import update_test_alerts
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.traffic_report_inbox import DEPLOY_S, ReportInbox
from flightmode.health.facts import Heard
from flightmode.model.backups.backup_archive import (
    BACKUP_DUTY,
    BackupKind,
    BackupReport,
    RehearsalReport,
    RehearsalRequest,
    WalReport,
)
from flightmode.model.drills.drill import DrillKind, DrillResultRecord, DrillsRecord, DrillVerdict
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.model.web.entry import FloatingSettings
from flightmode.parts.drills.api.cluster_snapshot import build_snapshot
from flightmode.parts.drills.api.routes import DrillApiSettings
from flightmode.parts.drills.fault.runner_client import local_fault_client
from flightmode.parts.drills.rules.command_holds import HOLD_S, explain_holds
from flightmode.parts.drills.rules.schedule import find_due_request
from flightmode.parts.drills.rules.state_machine import DrillStep
from flightmode.parts.drills.steward.duty import DrillDuty
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.parts.entry.state.rules.site_facts import SiteFacts
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, ReachTest
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.health.sites import A2, Shop
from tests.unit.parts.drills.rules.steps_setup import NIGHTLY, in_fault
from tests.unit.parts.entry.api.routes_setup import Node
from tests.unit.views import NOW_S, POLICY, POSITION, WALL_S, view

ACCESS = AccessControl(TOKEN, NAMES, apps=APPS, deputies=frozenset(("deputy.al",)))
STORED = WalReport("ams", WALL_S, "1", POSITION, WALL_S)


class Cluster:
    """A healthy cluster with backups and a proxy, as ams sees it."""

    def __init__(self) -> None:
        self.face = Face(view(policy=replace(POLICY, backups=True, people=("jo",))))
        self.etcd = MemoryCluster()
        self.store = MemoryStore(self.etcd)
        self.records, inbox = DrillRecords(self.store, "main"), ReportInbox(self.face.now_s)
        inbox.record_proxy_report(Heard("web", 0.0, ProxyTraffic("1")))
        settings = DrillApiSettings(60, NIGHTLY)
        self.app = make_app(self.face, self.store, "main", ACCESS, inbox=inbox, drills=settings)
        self.put(keys.duty_report("main", "archive"), STORED)

    def put(self, key: str, value: object) -> None:
        self.etcd.commit((), (Put(key, codec.dump(value)),))

    async def get(self, path: str, query: str = "") -> Any:
        return (await call(self.app, "GET", path, query=query, certificate="ams")).json

    async def post(self, path: str, body: object = None, by: str = "operator") -> Reply:
        return await call(self.app, "POST", path, body, certificate=by)

    async def start(self, kind: str, name: str = "r") -> Reply:
        return await self.post("/drills", {"kinds": [kind], "cluster": "main", "id": name})

    async def turn(self, *schedule: Any, **options: Any) -> bool:
        clocks = StewardClocks(self.face.now_s, self.face.wall_s)
        return await DrillDuty(
            "ams",
            self.records,
            self.get,
            local_fault_client(),
            clocks,
            *schedule,
            **options,
        ).take_step()

    async def deeds(self) -> list[tuple[str, str]]:
        return [(e.who, e.what) for e in (await read_audit_log(self.store, "main")).deeds.deeds]


async def test_a_start_is_logged_may_be_repeated_and_keeps_others_out() -> None:
    cluster = Cluster()
    replies = [await cluster.start("primary", name) for name in "rrs"]
    assert [each.status for each in replies] == [202, 202, 409]
    assert (await cluster.post("/drills/abort")).json == {"id": "r"}
    await cluster.turn()
    assert ((await cluster.start("primary")).status, await cluster.turn()) == (202, False)
    assert (await cluster.get("/drills/history"))["results"][0]["verdict"] == "aborted"
    assert await cluster.deeds() == [("operator", "drill primary"), ("operator", "abort the drill")]
    assert (await cluster.post("/drills/abort")).status == 404


@pytest.mark.parametrize("is_signed", [True, False])
async def test_only_a_database_node_begins_a_drill_and_only_on_request(is_signed: bool) -> None:
    cluster = Cluster()
    await cluster.start("alert")
    if not is_signed:
        cluster.etcd.commit((), (Put(keys.duty_request("main", "drills"), b"{}"),))
    for is_witness in (True, False):
        await cluster.turn(is_witness=is_witness)
        has_begun = bool(cluster.etcd.snapshot(keys.duty_request("main", "alert-test")).entries)
        assert has_begun is (is_signed and not is_witness)


@pytest.mark.parametrize("defect", ["flight", "old backups", "old view"])
async def test_the_guard_refuses_a_start(defect: str) -> None:
    cluster = Cluster()
    if defect == "flight":
        await cluster.post("/fly", {"until_wall_s": WALL_S + 9})
    elif defect == "old backups":
        late = WalReport("ams", WALL_S, "1", POSITION, WALL_S - 781)
        cluster.put(keys.duty_report("main", "archive"), late)
    else:
        cluster.face.now = NOW_S + 3.1
    (plan,) = (await cluster.get("/drills/plan", "kinds=host"))["plans"]
    error = (await cluster.start("host")).json["error"]
    assert (error["code"], error["hint"]) == ("FM530", plan["refusals"][0]["remedy"])
    assert (await cluster.records.read()).revision == 0


@pytest.mark.parametrize(
    ("duty", "report", "words"),
    [
        ("archive", replace(STORED, newest_wall_s=None), "no backup yet"),
        ("archive", replace(STORED, problem="the key is wrong"), "the key is wrong"),
        ("archive", replace(STORED, emptied_wall_s=WALL_S), "have disappeared"),
        (BACKUP_DUTY, BackupReport("fra", WALL_S, problem="it is full"), "it is full"),
        (BACKUP_DUTY, BackupReport("fra", WALL_S, running=BackupKind.FULL), "is running"),
        ("rehearsal", RehearsalReport("fra", WALL_S, 0, 0, problem="bad"), "test restore"),
    ],
)
async def test_the_guard_hears_of_each_trouble_with_the_backups(duty: str, report: object, words: str) -> None:
    cluster = Cluster()
    cluster.put(keys.duty_report("main", duty), report)
    assert words in (await cluster.start("host")).json["error"]["message"]


async def test_a_flight_that_cannot_be_read_counts_as_one() -> None:
    cluster = Cluster()
    cluster.etcd.commit((), (Put(keys.duty_request("main", FLIGHT_REQUEST), b"{"),))
    assert "a flight is on" in (await cluster.start("host")).json["error"]["message"]


@pytest.mark.parametrize(
    "change",
    [{"cluster": "x"}, {"kinds": []}, {"kinds": ["disaster"]}, {"kinds": ["x"]}, {"id": "a b"}],
)
async def test_a_wrong_start_is_rejected(change: dict[str, object]) -> None:
    body = {"kinds": ["host"], "cluster": "main"} | change
    assert (await Cluster().post("/drills", body)).status == 400


@pytest.mark.parametrize("who", ["deputy.al", "web"])
async def test_others_than_the_owner_only_read(who: str) -> None:
    cluster = Cluster()
    for path in ("/drills", "/drills/abort", "/drills/disaster", "/drills/hold"):
        assert (await cluster.post(path, {}, who)).status == 403
    reply = await call(cluster.app, "GET", "/drills", certificate=who)
    assert reply.json["next_wall_s"] == WALL_S + 86400


async def test_only_the_first_process_of_a_proxy_reports_and_its_count_stays() -> None:
    cluster, first = Cluster(), {"drill": "r-entry", "process": "1", "writes": 5, "proxy": "x"}

    async def told(by: str = "web", **changes: object) -> str:
        return str((await cluster.post("/drills/writer", first | changes, by)).json["drill"])

    assert (await told(), await cluster.records.read_writer_reports("r-entry")) == ("", ())
    drills = in_fault(DrillKind.ENTRY)
    assert drills.running is not None
    drills = replace(drills, running=replace(drills.running, writers=("web",)))
    cluster.put(keys.duty_report("main", "drills"), drills)
    assert [await told(), await told(process="2"), await told("ams")] == ["r-entry", "", ""]
    await told(rows_lost=1)
    await told(writes=9)
    (kept,) = (await cluster.get("/drills"))["writers"]
    assert (kept["proxy"], kept["writes"], kept["rows_lost"]) == ("web", 5, 1)
    assert (await cluster.post("/drills/writer", {"rows_lost": -1}, "web")).status == 400


async def test_a_restore_drill_asks_for_a_rehearsal_and_takes_its_report() -> None:
    cluster, key = Cluster(), keys.duty_request("main", "rehearsal")
    await cluster.start("restore")
    await cluster.turn()
    wish = codec.load_from_snapshot(RehearsalRequest, await cluster.store.read(key), key)
    assert wish is not None
    cluster.put(keys.duty_report("main", "rehearsal"), RehearsalReport("fra", 0, 0, 0, wish=wish.id))
    await cluster.turn()
    assert (await cluster.records.read_history()).results[0].verdict is DrillVerdict.PASSED


async def test_an_alert_drill_passes_only_by_the_answer_to_its_own_alarm() -> None:
    cluster, key = Cluster(), keys.duty_request("main", "alert-test")
    await cluster.start("alert")
    await cluster.turn()
    own = codec.load_from_snapshot(ReachTest, await cluster.store.read(key), key)
    assert own is not None
    for test, by in ((ReachTest("old", WALL_S), "jo"), (own, None), (own, "jo")):
        assert (await cluster.records.read_history()).results == ()
        (alarm,) = update_test_alerts(AlertBook(), test, ("jo",), WALL_S).alerts
        cluster.put(keys.duty_report("main", "alerts"), AlertBook((replace(alarm, acknowledged_by=by),)))
        await cluster.turn()
    assert (await cluster.records.read_history()).results[0].verdict is DrillVerdict.PASSED


async def test_a_steward_starts_the_schedule_s_drills() -> None:
    cluster = Cluster()
    assert await cluster.turn(lambda drills, wall_s: find_due_request(NIGHTLY, drills, wall_s))
    assert await cluster.deeds() == [("the schedule", "drill primary")]


async def test_only_a_disaster_s_result_can_be_stored_and_only_once() -> None:
    cluster = Cluster()
    body = codec.to_data(DrillResultRecord("d", DrillKind.DISASTER, DrillVerdict.PASSED, "", 1, 2))
    replies = [await cluster.post("/drills/disaster", body | each) for each in ({}, {}, {"kind": "host"})]
    assert [each.status for each in replies] == [202, 202, 400]
    assert len((await cluster.records.read_history()).results) == 1


async def test_only_the_target_entry_gets_the_fault_and_its_end() -> None:
    node, drills = Node(), in_fault(DrillKind.ENTRY)
    records = DrillRecords(node.store, "main")
    before = replace(await records.read(), value=DrillsRecord(request=drills.request))
    stored = await records.store_step(before, DrillStep(drills, begins=True))
    await node.entries.refresh_from_etcd()
    orders = [await node.read_report(name) for name in ("web1", "web2")]
    assert [e and e.fault for e in orders] == [
        FaultOrder(DrillFaultKind.ENTRY, "r-entry", 40),
        None,
    ]
    assert stored is not None
    assert drills.request is not None
    aborted = replace(drills, request=replace(drills.request, aborted_by="jo"))
    await records.store_step(stored, DrillStep(aborted))
    await node.entries.refresh_from_etcd()
    ended = await node.read_report("web1")
    assert ended is not None
    assert (ended.fault, ended.fault_ended) == (None, "r-entry")


async def test_no_drill_begins_during_a_deploy() -> None:
    cluster, found = Cluster(), []
    for name, step in (("a", "began"), ("b", "done"), ("a", "failed")):
        await cluster.post("/record/deploys", {"id": name, "kind": "deploy", "step": step})
        found.append((await cluster.start("primary")).status)
    assert found == [409, 409, 202]


def test_a_killed_deploy_is_forgotten() -> None:
    inbox = ReportInbox(iter((0.0, 0.0, DEPLOY_S - 1, DEPLOY_S)).__next__)
    inbox.record_deploy("a", has_ended=False)
    assert [inbox.is_deploying(), inbox.is_deploying()] == [True, False]


def test_the_look_tells_which_entry_gets_no_customers_any_more() -> None:
    def bypassed(shop: Shop) -> list[str]:
        evidence = replace(shop.evidence, entry=SiteFacts(shop.seen))
        return [e.name for e in build_snapshot(view(), NOW_S, WALL_S, evidence).entries if e.is_bypassed]

    shop, one = Shop.of("web1", "web2"), FloatingSettings("192.0.2.9", "hook")
    floats, anycast = shop.site(floating=one), shop.site(floating=replace(one, is_anycast=True))
    moved = floats.but(floating=replace(shop.seen.floating, address=one.address, holder="web2"))
    assert [bypassed(each) for each in (shop, floats, anycast)] == [[]] * 3
    left = (shop.publishes(A2), moved, anycast.reports("web1", announces=False))
    assert [bypassed(each) for each in left] == [["web1"]] * 3


async def test_a_command_holds_drills_off_until_it_ends_or_falls_silent() -> None:
    cluster, hold = Cluster(), {"id": "a", "command": "config apply"}
    assert (await cluster.post("/drills/hold", hold | {"command": "`x`"})).status == 400
    assert (await cluster.post("/drills/hold", hold, by="deputy.al")).status == 403
    assert (await cluster.post("/drills/hold", hold)).status == 202
    assert "config apply` is running" in (await cluster.start("host")).json["error"]["message"]
    assert not list(explain_holds((await cluster.records.read()).value, WALL_S + HOLD_S + 1))
    await cluster.post("/drills/hold", hold | {"has_ended": True})
    await cluster.post("/drills/hold", hold)
    assert (await cluster.start("host")).status == 202, "a late renewal changes nothing"
