"""The commands of the web entry, against the nodes' real API in this process."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from starlette.applications import Starlette

from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.cli.entry_report import render_entry_status
from flightmode.cli.output import out
from flightmode.errors import NodeUnreachable
from flightmode.health.facts import ExpectedReporters
from flightmode.model.web.entry import (
    AppState,
    DnsDutyState,
    DnsProviderTrial,
    EntryRequests,
    FailoverTrial,
    MachineDrain,
)
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.checks import public_url, readiness
from flightmode.parts.entry.checks.readiness import PublicUrlProblem
from flightmode.parts.entry.drain import commands
from flightmode.parts.entry.hooks.health import HOOKS
from flightmode.parts.entry.state import node_requests
from flightmode.parts.entry.state.node_requests import EntryWaitResult
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.rules.overview import PendingCondition
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import call
from tests.unit.commands import Ran, flightmode
from tests.unit.config.parsing_setup import GOOD
from tests.unit.parts.entry.api.routes_setup import ACCESS
from tests.unit.parts.entry.overviews import NODES, ONE, SITE, TWO, WELL, heard, ledger, probes, report
from tests.unit.views import WALL_S

ENTRY = f"""
[provision.apps]
web1.host = "{ONE}"
web2.host = "{TWO}"
[entry]
domains = ["shop.example.org"]
dns = {{provider = "cloudflare", zones = ["example.org"]}}
"""


@dataclass
class World:
    """Three nodes that share one API.  The entries and the stewards follow before each answer."""

    config: Path
    capsys: pytest.CaptureFixture[str]
    store: MemoryStore = field(default_factory=lambda: MemoryStore(MemoryCluster()))
    under_way: list[int] = field(default_factory=lambda: [0])
    """What web1 handles at each look after a drain.  The last number stays."""
    meddle: Callable[[EntryRequests], EntryRequests] = lambda wishes: wishes
    dns: DnsDutyState = field(default_factory=lambda: ledger(ONE, TWO))
    failover: list[FailoverTrial] = field(default_factory=list)
    """Its state at each look after the test records.  The last one stays."""
    dies_at_post: str = ""
    dead: set[str] = field(default_factory=set)
    lacks: str = ""
    """What the nodes lack: nothing, or the entry."""
    fetches: list[list[PublicUrlProblem]] = field(default_factory=lambda: [[]])
    """What is wrong with the public URL at each fetch.  The last one stays."""

    def __post_init__(self) -> None:
        self.records = EntryRecords(self.store, "main")
        self.entries = EntryReportCache(SITE, self.records, lambda: 0.0, lambda: WALL_S)
        self._apps: dict[str, Starlette] = {}

    def types(self, *words: object) -> Ran:
        return flightmode(self.capsys, *words, "--config", self.config)

    @property
    def wishes(self) -> EntryRequests:
        return asyncio.run(self.records.read()).wishes.value

    async def ask(self, method: str, node: str, url: str, body: object) -> NodeResponse:
        if node in self.dead:
            raise NodeUnreachable(f"{node} does not answer")
        await self._follow()
        if self.lacks not in self._apps:
            inbox = ReportInbox(lambda: 0.0, ExpectedReporters(hooks=(HOOKS,)))
            entries = None if self.lacks else self.entries
            self._apps[self.lacks] = make_app(Face(), self.store, "main", ACCESS, inbox=inbox, entries=entries)
        path, _, query = url.partition("?")
        app = self._apps[self.lacks]
        reply = await call(app, method, path, body, query=query, certificate="operator")
        if method == "POST" and node == self.dies_at_post:
            self.dead.add(node)
            raise NodeUnreachable(f"{node} does not answer")
        return NodeResponse(node, reply.status, reply.json)

    async def fetch_site(self, *_: object) -> list[PublicUrlProblem]:
        return self.fetches.pop(0) if self.fetches[1:] else self.fetches[0]

    async def _follow(self) -> None:
        state = await self.records.read()
        await self.records.compare_and_swap(state.certificate, WELL.certificate)
        stored = state.wishes
        if (wishes := self.meddle(stored.value)) != stored.value:
            stored = await self.records.compare_and_swap(stored, wishes) or stored
        is_drained = any(each.machine == "web1" for each in wishes.drains)
        count = self.under_way.pop(0) if is_drained and self.under_way[1:] else self.under_way[0]
        app, on = AppState("web1", True, is_drained, count), wishes.maintenance is not None
        for name in ("web1", "web2"):
            told = report(name, app, obeys=stored.revision, in_maintenance=on)
            self.entries.store_report(*heard(told, ago_s=0))
        dns = ledger(TWO, removed_ago_s=60) if wishes.withdrawn_machines else self.dns
        if self.failover and len(state.trials) == len(NODES):
            trial = self.failover.pop(0) if self.failover[1:] else self.failover[0]
            dns = replace(dns, trials=(replace(trial, id=wishes.trial),))
        await self.records.compare_and_swap(state.dns, dns)
        for each in () if state.probes else probes():
            await self.records.write_node_record(each)
        tried = {each.node for each in state.trials if each.id == wishes.trial}
        for node in sorted({*NODES} - tried)[:1] if wishes.trial else ():
            names = tuple(each.name for each in self.failover[:1] if node == "ams")
            servers = (("ns1", 1.5),)
            await self.records.write_node_record(DnsProviderTrial(node, wishes.trial, servers=servers, names=names))
        await self.entries.refresh_from_etcd()


@pytest.fixture
def world(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(tmp_path / "flightmode.toml", capsys)
    made.config.write_text(GOOD + ENTRY)
    monkeypatch.setattr(ClusterClient, "_send_request", staticmethod(made.ask))
    monkeypatch.setattr(node_requests, "POLL_S", 0)
    monkeypatch.setattr(readiness, "FETCH_EVERY_S", 0)
    monkeypatch.setattr(public_url.PublicUrlCheck, "list_problems", made.fetch_site)
    monkeypatch.setattr("flightmode.operations.clients.submit_and_await_request.fast_client_context", lambda *_: None)
    monkeypatch.setattr("flightmode.operations.clients.submit_and_await_request.operator_tls_context", lambda *_: None)
    monkeypatch.setattr("flightmode.operations.local.cluster_dir.ClusterDir.find_own_node", lambda _: None)
    return made


def test_a_drain_waits_for_requests_and_survives_the_node_that_it_asks(world: World) -> None:
    world.under_way, world.dies_at_post = [2] * 6 + [0], "ams"
    ran = world.types("drain", "web1")
    assert (ran.status, world.under_way, world.dead) == (0, [0], {"ams"})
    assert ran.err.count("waiting: web1 still handles 2 requests or WebSockets from web2") == 1
    assert ran.out == "web1 is quiet; to bring it back: flightmode undrain web1\n"
    assert world.types("drain", "web2", "--json").error["code"] == "FM740"
    assert world.types("undrain", "web1", "--json").json["drained"] is False
    assert world.wishes.drains == ()


def test_a_time_out_says_what_is_left_and_that_the_wish_stays(world: World) -> None:
    world.under_way = [1]
    ran = world.types("drain", "web1", "--app-only", "--within", 0, "--json")
    assert ran.status == 75
    assert "1 request or WebSocket from web1" in ran.error["message"]
    assert "The drain stays" in ran.error["message"]
    assert ran.error["hint"].startswith("flightmode drain web1 --app-only --within 600")
    assert [each.app_only for each in world.wishes.drains] == [True]
    world.dns = ledger(TWO)
    for words in (("undrain", "web1"), ("entry", "--wait")):
        ran = world.types(*words, "--within", 0)
        assert (ran.status, f"{ONE} is not in DNS yet" in ran.err) == (75, True)


@pytest.mark.parametrize(
    ("words", "wishes"),
    [
        (("drain", "web1"), EntryRequests()),
        (("drain", "web1"), EntryRequests((MachineDrain("web1", app_only=True),))),
        (("undrain", "web1"), EntryRequests((MachineDrain("web1"),))),
        (("maintenance", "on"), EntryRequests()),
    ],
)
def test_a_wish_that_somebody_undoes_is_an_error(world: World, words: tuple[str, ...], wishes: EntryRequests) -> None:
    world.meddle = lambda _: wishes
    ran = world.types(*words, "--json")
    assert (ran.status, ran.error["code"]) == (1, "FM734")


def test_maintenance_is_turned_on_and_off(world: World) -> None:
    assert world.types("maintenance", "ON", "--json").json["maintenance"] is True
    assert world.wishes.maintenance is not None
    assert world.types("maintenance", "off").out == "maintenance is off\n"
    assert world.wishes == EntryRequests()


def test_a_wrong_name_or_a_missing_entry_is_told_with_what_to_type(world: World) -> None:
    def hint(*words: str) -> str:
        return str(world.types(*words, "--json").error["hint"]).partition(" --config")[0]

    assert hint("drain", "Web-2") == "flightmode drain web2"
    assert hint("undrain", "wbe1") == "flightmode undrain web1"
    world.lacks = "entry"
    assert hint("drain", "web1") == "flightmode provision"
    world.config.write_text(GOOD)
    assert hint("entry") == "flightmode explain FM732"
    assert world.wishes == EntryRequests()


@pytest.mark.usefixtures("wrapping")
def test_entry_shows_machines_addresses_and_changes(world: World) -> None:
    assert world.types("entry", "--wait", "--json").json["ready"] is True
    world.dns = ledger("198.51.100.7", TWO, removed_ago_s=5)
    lines = world.types("entry").out.splitlines()
    rows = [" ".join(each.split()) for each in lines]
    assert f"{ONE} web1 no passes from ams, fra, wit" in rows
    assert "web1 up up 0" in rows
    assert "DNS: shop.example.org also has 198.51.100.7, where no entry is" in rows
    assert "certificate: valid for another 60 days" in rows
    assert f"removed {ONE} (web1) from" in " ".join(rows)
    assert max(map(len, lines)) <= 80


@pytest.mark.parametrize(("verb", "limit_s"), [("drain", 180 + 2 * 30 + 60 + 60), ("undrain", 180 + 2 * 30)])
def test_the_time_limit_grows_with_the_names(
    world: World, monkeypatch: pytest.MonkeyPatch, verb: str, limit_s: int
) -> None:
    site = replace(SITE, domains=(*SITE.domains, "www.example.org"), publish_s=60)
    world.entries = EntryReportCache(site, world.records, lambda: 0.0, lambda: WALL_S)
    pending = (PendingCondition("dns", "web1", "the provider is slow"),)
    monkeypatch.setattr(commands, "wait_for_rule", AsyncMock(return_value=EntryWaitResult(WELL, pending, 0.0)))
    assert f"after {limit_s} s" in world.types(verb, "web1", "--json").error["message"]


def test_entry_wait_prints_advice_about_a_public_url_that_works(world: World) -> None:
    world.fetches = [[PublicUrlProblem("trust the proxy", is_failure=False)]]
    ran = world.types("entry", "--wait", "--json")
    assert (ran.status, ran.err.count("trust the proxy")) == (0, 1)


def test_entry_wait_can_leave_out_a_site_that_is_closed_to_this_machine(world: World) -> None:
    world.fetches = [[PublicUrlProblem("it is unknown", is_failure=True)]]
    assert world.types("entry", "--wait", "--within", 0).status == 75
    assert world.types("entry", "--wait", "--within", 0, "--skip-fetch").status == 0


def test_entry_wait_waits_while_the_public_url_fails(world: World) -> None:
    loop = PublicUrlProblem("it loops", is_failure=True)
    world.fetches = [[loop]]
    ran = world.types("entry", "--wait", "--within", 0, "--json")
    assert (ran.status, ran.error["code"]) == (75, "FM733")
    assert "it loops" in ran.error["message"]
    world.fetches = [[loop], [loop], []]
    ran = world.types("entry", "--wait")
    assert (ran.status, ran.err.count("waiting: it loops"), world.fetches) == (0, 1, [[]])


def test_the_last_probes_of_a_silent_node_show_their_age(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ams, *others = probes()
    looks = (replace(ams, wall_s=WALL_S - 30), *others)
    out.print(render_entry_status(EntryOverview(SITE, WALL_S, probes=looks)))
    assert "passes from ams (30 s ago), fra, wit" in capsys.readouterr().out


@pytest.mark.slow
def test_preflight_waits_for_each_database_node_s_test_record(world: World) -> None:
    ran = world.types("preflight")
    assert "test record of wit" not in ran.out
    for node in ("ams", "fra"):
        assert f"GO     dns           the test record of {node} reached ns1 after 1.5 s" in ran.out
    assert "where do your uploads go?" in ran.out
    world.lacks = "entry"
    checks: list[Any] = world.types("preflight", "--json").json["checks"]
    (line,) = (each for each in checks if each["name"] == "entry")
    assert (line["go"], line["remedy"]) == (False, "flightmode provision")


def test_preflight_waits_until_the_address_is_back_at_the_bare_domain(world: World) -> None:
    removed = FailoverTrial("", "example.org", ONE, was_removed=True)
    world.failover = [*[removed] * 12, replace(removed, has_passed=True)]
    assert f"{ONE} was removed from example.org, and added again" in world.types("preflight").out


@pytest.mark.slow
def test_a_flight_guards_the_changes_and_its_report_has_those_of_dns(world: World) -> None:
    asyncio.run(world.ask("POST", "ams", "/fly", {"until_wall_s": WALL_S + 3600}))
    for words in (("drain", "web1"), ("undrain", "web1"), ("maintenance", "on")):
        assert "is flying" in world.types(*words).err
    assert world.wishes == EntryRequests()
    assert world.types("undrain", "web1", "--during-flight").status == 0
    old, new = (ledger(TWO, removed_ago_s=ago_s).changes[0] for ago_s in (1, 0))
    world.dns = replace(ledger(TWO), changes=(replace(old, why="long ago"), new))
    removal = f"removed {ONE} (web1) from shop.example.org"
    told = [(each["why"], each["did"]) for each in world.types("why", "--json").json]
    assert told == [("long ago", [removal]), ("it is drained", [removal])]
    assert world.types("why", "--node", "fra", "--json").json == []
    landed = world.types("land").out
    assert (f"{removal}: it is drained" in landed, "long ago" in landed) == (True, False)
    world.lacks = "entry"
    assert "not included: the changes of DNS" in world.types("why").err
