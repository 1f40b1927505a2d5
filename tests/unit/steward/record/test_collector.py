"""Facts go from the agent's view, the reports, the log and etcd through the API into the file."""

import asyncio
import json
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.alerts.rules.book import Alert, AlertBook, SentMessage
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.agent_state_interface import DecisionSummary
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.errors import StoreError
from flightmode.health.facts import ExpectedReporters, Heard
from flightmode.model.cluster.audit_log import AuditEntry, AuditLogRecord
from flightmode.model.cluster.cluster_state import CommitMode, LeaderChange, LeaderStopReason
from flightmode.model.cluster.view import StoreView
from flightmode.model.drills import drill
from flightmode.model.monitoring.history_feed_messages import NEWS_PATH, RecordNews, RecordNewsRequest, ReportedTotals
from flightmode.model.monitoring.history_record import (
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    HistoryPage,
    RecorderStatus,
    sum_counts,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict, HarmCause, HarmCauses
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from flightmode.model.traffic.traffic_totals import ProxyPause, TrafficTotals
from flightmode.model.web.scheduler_report import HeavyTraffic, SchedulerReport
from flightmode.parts.entry.state.rules.site_facts import SiteFacts
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.history.api.state_change_buffer import ChangeTracker
from flightmode.parts.history.hooks.health import HOOKS
from flightmode.parts.history.recorder.reader import RecordReader
from flightmode.parts.history.recorder.writer import RecordWriter
from flightmode.parts.history.steward.collector import CollectorSources, DatabaseSources, RecordCollector
from flightmode.parts.history.steward.etcd_events import EtcdEventReader
from flightmode.parts.history.steward.event_flood_limits import BURST
from flightmode.parts.history.steward.traffic_counts import TrafficCounter
from flightmode.postgres.health.log_errors import LogErrorReader
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec, keys
from flightmode.store.alert_requests import ALERTS_DUTY
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.health.sites import SHOP
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

SECRET = "hunter4711x"


class Node(Face):
    """The API and the recorder of ams, on a clock that the test moves."""

    def __init__(self, directory: Path) -> None:
        super().__init__(now=NOW_S)
        self.jump_s, self.commits, self.is_up = 0.0, 0, True
        self.book: AlertBook | None = None
        self.of_fra: RecorderStatus | None = None
        self.news_of_fra: RecordNews | None = None
        self.path, self.log = directory / "record" / "r.sqlite", directory / "log"
        self.etcd, self.inbox = MemoryStore(MemoryCluster()), ReportInbox(self.now_s, ExpectedReporters(hooks=(HOOKS,)))
        self.reader = RecordReader(self.path, "ams", self.wall_s)
        self.changes = ChangeTracker("ams", self, self.inbox)
        routes, access = (
            RecordRoutes(self.reader, self.changes),
            AccessControl(None, NAMES, apps=APPS),
        )
        self.app = make_app(self, self.etcd, "main", access, inbox=self.inbox, record=routes)
        self.writer = RecordWriter(self.path)
        self.start_recorder()

    def start_recorder(self) -> None:
        database = DatabaseSources(LogErrorReader(self.log), self._counts, lambda: (30, 100))
        events = EtcdEventReader(self.etcd, "main")
        sources = CollectorSources(self, ["fra"], events, lambda: self.book, database)
        self.collector = RecordCollector("ams", sources, self.writer, StewardClocks(self.now_s, self.wall_s))

    def wall_s(self) -> float:
        return WALL_S + self.now - NOW_S + self.jump_s

    async def _counts(self) -> tuple[int, int]:
        return self.commits, 7

    async def fetch_changes(self, node: str, asked: RecordNewsRequest) -> RecordNews | None:
        if node != "ams" or not self.is_up:
            return self.news_of_fra if node != "ams" else None
        reply = await self.ask("POST", NEWS_PATH, codec.dump(asked), "ams")
        return codec.from_data(RecordNews, reply.json)

    async def fetch_latest_sample(self, node: str) -> RecorderStatus | None:
        return self.of_fra and replace(self.of_fra, wall_s=self.wall_s() + self.of_fra.wall_s)

    async def ask(self, method: str, path: str, body: object = None, by: str = "operator") -> Reply:
        return await call(self.app, method, path, body, certificate=by)

    def observe(self, after_s: float, etcd: StoreView | None = None, *tales: DecisionSummary) -> None:
        """Let time pass, and show the API a view whose ages are those of `etcd`."""
        self.now += after_s
        etcd, later_s = etcd or store(), self.now - NOW_S
        members = tuple(replace(each, changed_s=each.changed_s + later_s) for each in etcd.members)
        etcd = replace(etcd, members=members, read_s=self.now)
        fence = replace(view().fence, deadline_s=self.now + 4)
        self.view = view(now_s=self.now, wall_s=self.wall_s(), store=etcd, fence=fence)
        self.changes.observe_agent(tales)

    async def round(self, after_s: float = 10.0, etcd: StoreView | None = None) -> HistoryPage:
        self.observe(after_s, etcd)
        await self.collector.collect_once()
        return self.reader.read_record_page(0, 2 * WALL_S, all_counts=True)

    async def report(self, totals: TrafficTotals) -> None:
        body = {"traffic": asdict(ProxyTraffic(totals.process, totals=totals))}
        assert (await self.ask("POST", "/traffic", body, "web")).status == 204

    def samples(self) -> tuple[ClusterSample, ...]:
        return self.reader.read_samples(0, 2 * WALL_S).samples

    async def unrecorded(self) -> list[str]:
        self.observe(0)
        findings = (await self.ask("GET", "/status")).json["findings"]
        return [each["node"] for each in findings if each["code"] == "FM545"]

    def stored(self) -> bytes:
        return b"".join(each.read_bytes() for each in self.path.parent.iterdir())


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path)
    yield made
    made.writer.close()


def of(record: HistoryPage, kind: HistoryEventKind) -> list[HistoryEvent]:
    return [each for each in record.events if each.kind == kind]


def spans_of(record: HistoryPage) -> list[tuple[float, float, str]]:
    return [(s.from_s - WALL_S, s.to_s - WALL_S, s.customers) for s in record.spans]


def failing() -> StoreView:
    refuses = member("ams", writes_fail=f"invalid input {SECRET}")
    return store(seen(refuses), seen(member("fra")), seen(member("wit")))


async def test_a_sample_is_taken_every_ten_seconds(node: Node) -> None:
    behind = member("fra", replayed=member("fra").position - 64)
    for after_s in (0, 2, 8):
        node.commits += 25
        await node.round(after_s, store(seen(member("ams")), seen(behind), seen(member("wit"))))
    second = ClusterSample(WALL_S + 10, CustomerVerdict.SERVED, "ams", 4, "sync", 5.0, 7, 30, 100, 64)
    assert node.samples() == (replace(second, wall_s=WALL_S, commits_per_s=None), second)


async def test_trouble_between_two_rounds_keeps_its_times_but_not_its_words(node: Node) -> None:
    await node.round(0)
    node.observe(5.5, failing())
    node.observe(0.5)
    found = await node.round(4)
    assert spans_of(found) == [(0, 5.5, "served"), (5.5, 6, "stopped"), (6, 10, "served")]
    (came,), (went,) = ([e for e in of(found, k) if e.hurts] for k in HistoryEventKind if "finding" in k)
    assert (came.wall_s, went.wall_s, came.node, came.key) == (WALL_S + 5.5, WALL_S + 6, "ams", "")
    assert SECRET.encode() not in node.stored()


async def test_a_failover_is_told_and_the_new_leader_gives_the_figures(node: Node) -> None:
    await node.round(0)
    state = replace(STATE, term=5, leader="fra", previous="ams", mode=CommitMode.SOLO, sync=())
    state = replace(state, since_wall_s=WALL_S + 7)
    history = codec.dump(LeaderChange(5, "fra", "ams", "bootstrap", WALL_S + 7, None))
    await node.etcd.commit((), (Put(keys.term_history("main", 5), history),))
    theirs = ClusterSample(WALL_S + 9, leader="fra", commits_per_s=3.0, connections=2)
    node.of_fra = RecorderStatus("fra", 2.5, theirs)
    members = seen(member("ams")), seen(member("fra")), seen(member("wit"), 6)
    found = await node.round(10, store(*members, state=state))
    _, term = of(found, HistoryEventKind.TERM)
    assert (term.wall_s, term.node, term.previous, term.clock) == (WALL_S + 7, "fra", "ams", "fra")
    assert [each.code for each in of(found, HistoryEventKind.MODE)] == ["solo"]
    assert [(e.node, e.code, e.wall_s) for e in of(found, HistoryEventKind.NODE)] == [("wit", "silent", WALL_S + 4)]
    assert [(each.node, each.ahead_s) for each in found.offsets] == [("fra", 2.5)]
    assert (node.samples()[-1].commits_per_s, node.samples()[-1].connections) == (3.0, 2)


async def test_only_changed_decisions_are_kept_without_what_errors_said(node: Node) -> None:
    calm = DecisionSummary(WALL_S, "serve", "all is well", None, ("renew the right to lead",), routine=True)
    error = f"FM204: row {SECRET}"
    sick = DecisionSummary(
        WALL_S, "start", f"it failed: {error}", error, (f"start: {SECRET}",), notable=(("start", True),)
    )
    node.observe(0, None, calm, calm, sick, sick, calm)
    told = [(each.text, each.did, each.failed) for each in of(await node.round(0), HistoryEventKind.DECISION)]
    well = "all is well", (), ""
    assert told == [well, ("it failed: FM204 (FM204)", ("start: failed",), "start"), well]


async def test_counts_are_taken_once_across_restarts_of_proxy_and_recorder(node: Node) -> None:
    await node.report(TrafficTotals("old", 500, 1000, 50))
    await node.round(0)
    pause = ProxyPause(503.25, 0.25, 3)
    node.observe(10)
    await node.report(TrafficTotals("old", 510, 1040, 52, (4, 1), (("57P01", 2),), (pause,)))
    await node.report(TrafficTotals("new", 3, 5, 1, (1,)))
    await node.report(TrafficTotals("wild", 1, 2**62, 2**62))
    await node.round(0)
    node.start_recorder()
    found = await node.round()
    assert sum_counts(found.counts) == (45, 3)
    assert [(e.succeeded, e.failed, e.latency[:2]) for e in node.samples()[1:]] == [
        (45, 3, (5, 1)),
        (0, 0, ()),
    ]
    assert [(e.wall_s, e.lasted_s, e.count) for e in of(found, HistoryEventKind.PAUSE)] == [(WALL_S + 3.25, 0.25, 3)]
    assert [(e.code, e.count) for e in of(found, HistoryEventKind.CLIENT_ERROR)] == [("57P01", 2)]
    assert sorted(each.code for each in of(found, HistoryEventKind.START)) == [
        "agent",
        "recorder",
        "recorder",
    ]


async def test_successes_alone_are_written_once_a_minute(node: Node) -> None:
    for at in range(8):
        await node.report(TrafficTotals("1", 500 + 10 * at, 3 * at))
        await node.round(0)
        node.observe(10)
    assert [each.succeeded for each in (await node.round(0)).counts] == [18]


@pytest.mark.slow
async def test_the_loop_outlives_a_mistake_and_writes_its_last_counts(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    for at in range(2):
        await node.report(TrafficTotals("1", 500 + at, 3 * at))
        await node.round(0)
    monkeypatch.setattr(node.collector, "collect_once", None)
    running = asyncio.create_task(node.collector.run())
    await asyncio.sleep(0)
    assert running.cancel()
    await asyncio.wait([running])
    node.collector._thread.shutdown()
    assert sum_counts(node.reader.read_record_page(0, 2 * WALL_S, all_counts=True).counts) == (3, 0)


async def test_only_its_own_steward_gets_a_nodes_events_and_speaks_for_it(node: Node) -> None:
    await node.round(0)
    asked = codec.dump(RecordNewsRequest(unrecorded=(("ams", "it is broken"),)))
    assert not (await node.ask("POST", NEWS_PATH, asked, "fra")).json["events"]
    assert not await node.unrecorded()
    for method, path in (("POST", NEWS_PATH), ("POST", "/record/deploys"), ("GET", "/record")):
        assert (await node.ask(method, path, asked, "web")).status == 403


async def test_what_still_holds_is_recorded_again_after_a_restart(node: Node) -> None:
    troubled = store(failing().members[0], seen(member("fra")), seen(member("wit"), 6))
    for _ in range(2):
        node.start_recorder()
        await node.round(1, troubled)
        found = await node.round(1, troubled)
    assert len([each for each in of(found, HistoryEventKind.FINDING) if each.hurts]) == 2
    assert [(each.node, each.code) for each in of(found, HistoryEventKind.NODE)] == [("wit", "silent")] * 2


async def test_without_its_agent_a_node_records_that_and_what_another_sees(node: Node) -> None:
    await node.round(0)
    node.is_up = False
    await node.round()
    node.news_of_fra = RecordNews("x", 0, ClusterSample(0, CustomerVerdict.STOPPED), ((4.0, CustomerVerdict.STOPPED),))
    await node.round()
    node.is_up = True
    found = await node.round()
    assert spans_of(found) == [(0, 16, "unknown"), (16, 20, "stopped"), (20, 30, "served")]
    assert [len(of(found, each)) for each in (HistoryEventKind.AGENT_SILENT, HistoryEventKind.AGENT_BACK)] == [1, 1]
    assert [each.customers for each in node.samples()][1:3] == ["unknown", "stopped"]


async def test_an_agent_that_hangs_is_not_believed(node: Node) -> None:
    await node.round(0)
    node.now += 10
    await node.collector.collect_once()
    assert spans_of(await node.round(0)) == [(0, 5, "served"), (5, 10, "unknown")]


async def test_a_jump_of_the_clock_counts_as_no_time(node: Node) -> None:
    await node.round(0)
    await node.round()
    node.jump_s = 86400.0
    found = await node.round()
    assert [each.lasted_s for each in of(found, HistoryEventKind.CLOCK_STEP)] == [86400.0]
    assert sum(each.to_s - each.from_s for each in found.spans) == 20


@pytest.mark.slow
async def test_alerts_deeds_drills_and_deploys_are_recorded_once(node: Node) -> None:
    signal = AlertSignal("FM652", "", AlertLevel.ALARM, SECRET, SECRET, SECRET)
    alert = Alert("A1", signal, 1.0, 4.0, 5.0, 1, "anna", 3.0, (SentMessage("anna", 2.0),))
    done = drill.DrillResultRecord("d1", drill.DrillKind.HOST, drill.DrillVerdict.FAILED, SECRET, 7.0, 8.0)
    records = {
        keys.duty_report("main", ALERTS_DUTY): AlertBook((alert,)),
        keys.audit_log("main"): AuditLogRecord((AuditEntry("operator", "restart fra", 6.0),)),
        keys.duty_report("main", drill.DRILL_DUTY): drill.DrillsRecord(recent=(done,)),
    }
    await node.etcd.commit((), tuple(Put(key, codec.dump(it)) for key, it in records.items()))
    body = {"id": "ab", "kind": "rollback", "step": "done", "release": "r1"}
    assert (await node.ask("POST", "/record/deploys", body)).status == 202
    await node.round(0)
    node.start_recorder()
    found = await node.round()
    assert [each.kind for each in found.events if each.wall_s < 9] == [
        *(
            HistoryEventKind.ALERT,
            HistoryEventKind.ALERT_SENT,
            HistoryEventKind.ALERT_ACKNOWLEDGED,
            HistoryEventKind.ALERT_RESOLVED,
        ),
        *(HistoryEventKind.AUDIT_ENTRY, HistoryEventKind.DRILL, HistoryEventKind.DRILL_ENDED),
    ]
    assert [each.text for each in of(found, HistoryEventKind.DEPLOY)] == ["the rollback to r1 is done"]
    assert SECRET.encode() not in node.stored()


@pytest.mark.slow
async def test_a_storm_of_errors_takes_few_rows_and_keeps_its_count(node: Node) -> None:
    await node.round(0)
    line = f"2027-01-15 08:00:01.250 UTC [7] 23505 ERROR:  duplicate {SECRET}\n"
    for at in range(14):
        node.log.write_text(line * 50 * min(at + 1, 8))
        found = await node.round()
    errors = of(found, HistoryEventKind.POSTGRES_ERROR)
    assert [each.count for each in errors] == [50, 50, 100, 200]
    assert (errors[0].wall_s, errors[0].code, errors[0].level) == (WALL_S + 1.25, "23505", "ERROR")
    assert SECRET.encode() not in node.stored()


async def test_a_flood_of_one_kind_is_cut_and_reported(node: Node) -> None:
    for _ in range(BURST + 5):
        node.collector.add_event(HistoryEvent(WALL_S, HistoryEventKind.DECISION))
    found = await node.round(0)
    assert (len(of(found, HistoryEventKind.DECISION)), len(of(found, HistoryEventKind.TERM))) == (
        BURST,
        1,
    )
    assert [each.count for each in of(found, HistoryEventKind.RECORD)] == [5]


async def test_a_node_that_does_not_record_is_a_finding_and_catches_up(node: Node) -> None:
    node.path.parent.write_text("in the way")
    for after_s in (0, 70):
        node.observe(after_s)
        await node.collector.collect_once()
    assert await node.unrecorded() == ["ams"]
    assert "can't write" in json.dumps((await node.ask("GET", "/record/latest")).json)
    node.path.parent.unlink()
    node.of_fra = RecorderStatus("fra", 0.0, None, "the disk is almost full")
    for _ in range(2):
        await node.round(60)
    assert (await node.unrecorded(), len(node.samples())) == (["fra"], 4)
    node.observe(301)
    assert await node.unrecorded() == ["ams"]


def test_a_node_that_was_dead_before_the_agent_started_is_silent(node: Node) -> None:
    dead = [replace(seen(member("fra")), changed_s=-1.0)]
    dead.append(replace(dead[0], member=replace(dead[0].member, name="removed")))
    for since_s, wanted in ((1, []), (60, ["fra"])):
        node.view = view(store=store(seen(member("ams")), *dead, first_read_s=NOW_S - since_s))
        events = node.changes.collect_changes(RecordNewsRequest(), "ams").events
        assert [each.node for each in events if each.code == "silent"] == wanted


async def test_without_etcd_a_node_records_that_and_its_own_alerts(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.round(0)
    node.book = AlertBook((Alert("A1", AlertSignal("FM652", "", AlertLevel.ALARM, "", "", ""), 1.0, 1.0),))
    with monkeypatch.context() as patch:
        patch.setattr(node.etcd, "read", Mock(side_effect=StoreError("no answer")))
        await node.round(10, replace(store(), reachable=False))
    found = await node.round()
    kinds = (HistoryEventKind.STORE_SILENT, HistoryEventKind.STORE_BACK, HistoryEventKind.ALERT)
    assert [[e.wall_s for e in of(found, k)] for k in kinds] == [[WALL_S + 10], [WALL_S + 20], [1]]


async def test_the_first_events_of_a_new_api_process_are_not_skipped(node: Node) -> None:
    news = node.changes.collect_changes(RecordNewsRequest("an earlier one", 99), "ams")
    assert news.events[0].code == "agent"
    assert not node.changes.collect_changes(RecordNewsRequest(news.process, news.after), "ams").events


async def test_a_time_in_which_the_recorder_stood_still_is_a_gap(node: Node) -> None:
    for after_s in (0, 10, 600, 10):
        found = await node.round(after_s)
    assert spans_of(found) == [(0, 10, "served"), (610, 620, "served")]


async def test_a_leaders_old_figures_are_not_copied_and_its_clock_is_followed(node: Node) -> None:
    etcd = store(state=replace(STATE, leader="fra"))
    for ahead_s in (0.0, 0.01, 1.0):
        node.of_fra = RecorderStatus("fra", ahead_s, ClusterSample(WALL_S, leader="fra", connections=2))
        found = await node.round(10, etcd)
    assert [each.connections for each in node.samples()] == [2, None, None]
    assert [each.ahead_s for each in found.offsets] == [0.0, 1.0]


async def test_what_waits_for_a_disk_is_bounded(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightmode.parts.history.steward.collector._MOST_WAITING", 2)
    with monkeypatch.context() as patch:
        patch.setattr(RecordWriter, "_spare_disk_bytes", lambda _: -1)
        for _ in range(4):
            await node.round()
    await node.round()
    assert [each.wall_s - WALL_S for each in node.samples()] == [30, 40, 50]
    assert [each.code for each in of(await node.round(), HistoryEventKind.RECORD)] == ["unwritable"]


def test_an_entry_counts_requests_and_only_a_sqlstate_is_kept_of_an_error() -> None:
    counting, totals = TrafficCounter(), TrafficTotals("1", 3, 5, 2, errors=((SECRET, 2),))
    counting.add_reports((), 0, WALL_S)
    found = counting.add_reports([ReportedTotals(s, "web", 0, totals) for s in ("entry", "proxy")], 9, WALL_S)
    assert counting.flush_into_sample(ClusterSample(0)) == ClusterSample(
        0, succeeded=5, failed=2, requests=7, failed_requests=2
    )
    assert {each.code for each in found.errors} == {""}


async def test_an_agent_gets_time_to_start(node: Node) -> None:
    node.is_up = False
    assert not of(await node.round(), HistoryEventKind.AGENT_SILENT)
    assert of(await node.round(), HistoryEventKind.AGENT_SILENT)


async def test_the_counts_around_a_pause_are_written_at_once(node: Node) -> None:
    for totals in (
        TrafficTotals("1", 500, 5),
        TrafficTotals("1", 510, 9, pauses=(ProxyPause(503, 1, 3),)),
    ):
        await node.report(totals)
        found = await node.round(0)
    assert sum_counts(found.counts) == (4, 0)


async def test_why_a_primary_handed_over_is_recorded_once(tmp_path: Path) -> None:
    node, stop = (
        Node(tmp_path),
        LeaderStopReason(WALL_S, "the fence of fra stopped PostgreSQL", "it swapped"),
    )
    etcd = replace(store(), state=replace(STATE, stops=(stop,)))
    await node.round(etcd=etcd)
    found = [each.text for each in (await node.round(etcd=etcd)).events if each.kind == HistoryEventKind.STOP]
    assert found == ["the fence of fra stopped PostgreSQL, while it swapped"]
    node.writer.close()


async def test_a_finding_s_heavy_client_is_recorded_once_also_if_it_is_known_late(node: Node) -> None:
    shop = SHOP.reports("web1", requests=100, failed=25, failing_s=20.0)
    overviews = [shop.seen]
    node.inbox.part_reports.append(
        lambda evidence: replace(evidence, expected=shop.evidence.expected, entry=SiteFacts(overviews[-1]))
    )
    await node.round(5)
    for percent in (80, 90):
        overviews.append(
            shop.reports(
                "web1", scheduler=SchedulerReport(hurt=1, client=HeavyTraffic("203.0.113.9", 50, percent))
            ).seen
        )
        await node.round(5)
    findings = of(await node.round(5), HistoryEventKind.FINDING)
    unnamed, named = (event.text for event in findings if event.code == "FM747")
    assert named.startswith(unnamed)
    assert named.endswith("the client 203.0.113.9 had 80 % (50 requests).")


async def test_the_heavy_statement_is_recorded_beside_the_heavy_client(node: Node) -> None:
    shop = SHOP.reports("web1", scheduler=SchedulerReport(hurt=1, client=HeavyTraffic("203.0.113.9", 50, 80)))
    full_pool = PoolTraffic("shop", "app", queue=PoolQueue(waiting=3, oldest_wait_s=20))
    proxies = (Heard("web1", 0.0, ProxyTraffic(pools=(full_pool,))),)
    causes = [HarmCauses()]
    node.inbox.part_reports.append(
        lambda evidence: replace(
            evidence, expected=shop.evidence.expected, entry=SiteFacts(shop.seen), proxies=proxies, causes=causes[-1]
        )
    )
    await node.round(5)
    for table in ("orders", "items"):
        causes.append(HarmCauses(0, (HarmCause("slow", "", heavy_statement=f"The slow statement is `TABLE {table}`"),)))
        await node.round(5)
    findings = of(await node.round(5), HistoryEventKind.FINDING)
    first, second = (event.text for event in findings if event.code == "FM975")
    assert "203.0.113.9" in first
    assert "203.0.113.9" in second
    assert "The slow statement is `TABLE orders`." in second


async def test_absorbed_overload_is_recorded_with_its_page_and_its_later_client(node: Node) -> None:
    page = HeavyTraffic("GET /report/*", 50, 70, hurt=40, is_usual=False)
    flood = SchedulerReport(requests=500, hurt=40, queued_s=30.0, page=page)
    shop = SHOP.reports("web1", scheduler=flood)
    overviews = [shop.seen]
    node.inbox.part_reports.append(
        lambda evidence: replace(evidence, expected=shop.evidence.expected, entry=SiteFacts(overviews[-1]))
    )
    await node.round(5)
    overviews.append(shop.reports("web1", scheduler=replace(flood, client=HeavyTraffic("203.0.113.9", 50, 60))).seen)
    await node.round(5)
    overviews.append(SHOP.seen)
    recorded = await node.round(5)
    first, second = (event.text for event in of(recorded, HistoryEventKind.FINDING) if event.code == "FM762")
    assert first.endswith("the page GET /report/* had 70 % (50 requests).")
    assert "the client 203.0.113.9 had 60 % (50 requests) and the page GET /report/*" in second
    assert "FM762" in [event.code for event in of(recorded, HistoryEventKind.FINDING_GONE)]
