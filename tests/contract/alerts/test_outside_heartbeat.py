"""The heartbeat to an external monitor.  Only the node that sends the alerts sends it."""

from dataclasses import dataclass, replace
from datetime import UTC
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.alerts.channels.ntfy import Ntfy
from flightmode.alerts.delivery import AlertDelivery
from flightmode.alerts.duty import AlertsDuty
from flightmode.alerts.heartbeat import OutsideHeartbeat, build_heartbeat_duty
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.alerts.rules.signals import signals_from_findings
from flightmode.api.routes.alerts import AlertSources, build_alerts_answer, build_readings_answer
from flightmode.daemon.duties.service_proof_duty import probe_person_addresses
from flightmode.health.finding import Finding
from flightmode.health.outside_heartbeat_rules import HeartbeatPing, check_heartbeat
from flightmode.health.preflight import run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.monitoring.external_service_probes import describe_alert_need
from flightmode.model.monitoring.status import Status
from flightmode.steward.duty import Duty, DutyContext
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.steward.probe_service_reachability import RequiredService, ServiceProver
from flightmode.store import codec, keys
from flightmode.store.decode_api_reports import decode_readings
from flightmode.store.port import Put
from flightmode.store.stored_reports import read_node_proofs
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.contract.alerting_setup import Cluster
from tests.contract.outside_heartbeat_setup import Service

LED = ClusterState("7", 3, "ams", CommitMode.SYNC, ("fra",), 1, "bootstrap", 0.0)
SERVED = Status("ams", age_s=0.1, store_reachable=True, writes="ams", customers="served", findings=())
HURT = replace(SERVED, customers="hurt")
UNKNOWN = replace(SERVED, customers="unknown")


async def served() -> Status:
    return SERVED


@dataclass
class Speaker:
    """A fake of the duty `alerts`, which says whether this node sends them."""

    is_it: bool = False
    is_unheard: bool = False

    def is_sending(self) -> bool:
        return self.is_it

    async def is_preferred_sender(self) -> bool:
        return self.is_it

    def is_nobody_reachable(self, proofs: object) -> bool:
        return self.is_unheard


async def test_it_comes_from_the_node_that_sends_the_alerts_and_ends_when_none_does() -> None:
    heard, now = list[str](), [1000.0]

    async def hear(request: web.Request) -> web.Response:
        heard.append(request.match_info["node"])
        return web.Response()

    app = web.Application()
    app.router.add_get("/{node}", hear)
    async with TestServer(app, host="127.0.0.1") as outside:
        etcd, speakers = MemoryCluster(), {name: Speaker() for name in ("ams", "fra")}
        await MemoryStore(etcd).commit((), (Put(keys.state("main"), codec.dump(LED)),))

        def steward(name: str) -> tuple[Steward, Duty]:
            duty = build_heartbeat_duty(str(outside.make_url(f"/{name}")), speakers[name], 5.0, served, lambda: now[0])
            clocks = StewardClocks(lambda: now[0], lambda: now[0])
            return Steward(name, "main", MemoryStore(etcd), (duty,), clocks), duty

        stewards = [steward(name)[0] for name in speakers]

        async def minute() -> list[str]:
            heard.clear()
            for _ in range(12):
                now[0] += 5.0
                for each in stewards:
                    await each.run_round()
                    for work in each._work.values():
                        await work.task
            return heard.copy()

        assert await minute() == []
        speakers["fra"].is_it = True
        assert set(await minute()) == {"fra"}
        speakers["fra"].is_it, speakers["ams"].is_it = False, True
        assert set(await minute()) == {"ams"}
        speakers["ams"].is_it = False
        assert await minute() == []


async def pings(service: Service, trouble: Status | None, seconds: range) -> list[tuple[float, str]]:
    async def status() -> Status | None:
        return trouble if int(service.now_s) in seconds else SERVED

    async with service.server() as server:
        beat = OutsideHeartbeat(f"{server.make_url('/c')}?key=s3cret\n", 60, status, lambda: service.now_s)
        for service.now_s in range(0, 150, 10):
            await beat.ping_if_due()
    return service.pings


async def test_hurt_customers_are_reported_at_once_and_so_is_the_recovery() -> None:
    found = await pings(Service(), HURT, range(10, 110))
    assert found == [(0, "/c"), (30, "/c/fail"), (90, "/c/fail"), (110, "/c")]


async def test_a_failover_only_delays_a_ping() -> None:
    assert await pings(Service(), HURT, range(60, 75)) == [(0, "/c"), (80, "/c"), (140, "/c")]


@pytest.mark.parametrize(
    ("trouble", "is_healthchecks"),
    [
        (HURT, False),
        (None, True),
        (replace(SERVED, age_s=600), True),
        (replace(HURT, customers="stopped", store_reachable=False), True),
        (replace(UNKNOWN, findings=(Finding("FM653", "alarm", "", hurts=True),)), True),
        (replace(UNKNOWN, writes=None), True),
    ],
)
async def test_other_trouble_is_silence(trouble: Status | None, is_healthchecks: bool) -> None:
    found = await pings(Service(is_healthchecks=is_healthchecks), trouble, range(10, 130))
    assert found == [(0, "/c"), (130, "/c")]


@pytest.mark.parametrize("status", [UNKNOWN, replace(SERVED, store_reachable=False)])
async def test_an_unknown_verdict_or_a_lost_etcd_does_not_stop_the_pings(status: Status) -> None:
    assert await pings(Service(), status, range(150)) == [(0, "/c"), (60, "/c"), (120, "/c")]


@pytest.mark.parametrize(
    ("service", "says"),
    [
        (Service(), ""),
        (Service("OK (not found)"), "knows no check at this address"),
        (Service("OK (rate limited)"), "too many pings"),
        (Service("not found", 404), "HTTP 404"),
    ],
)
async def test_preflight_and_an_alert_say_if_pings_do_not_arrive(service: Service, says: str) -> None:
    store = MemoryStore(MemoryCluster())
    await store.commit((), (Put(keys.state("main"), codec.dump(LED)),))
    async with service.server() as server:
        duty = build_heartbeat_duty(f"{server.make_url('/c')}?key=s3cret", None, 60, served, lambda: 0.0)
        steward = Steward("ams", "main", store, (duty,), StewardClocks(lambda: 0.0, lambda: 1000.0))
        await steward.run_round()
        await steward._work[duty.name].task
    readings = codec.to_data(await build_readings_answer(store, "main"))
    assert "s3cret" not in str(readings)

    def lines(wall_s: float, *, has_address: bool = True) -> list[tuple[bool, str]]:
        expected = FlightExpectations({}, (), has_heartbeat=has_address)
        facts = build_flight_facts(
            FlightApiAnswers(SERVED, None, None, decode_readings(readings), None), expected, wall_s, wall_s
        )
        return [(each.go, each.evidence) for each in run_flight_checks(facts) if each.name == "heartbeat"]

    ((go, evidence),) = lines(1010)
    assert (go, says in evidence) == (not says, True)
    assert lines(2000) == [(False, "no node has sent the outside heartbeat recently")]
    assert lines(2000, has_address=False) == []
    ping = HeartbeatPing(**readings["heartbeat"])
    assert [each.code for each in signals_from_findings(check_heartbeat(ping, 1010))] == (["FM964"] if says else [])
    assert list(signals_from_findings(check_heartbeat(ping, 2000))) == []


@pytest.mark.parametrize(
    ("headers", "kind", "arrives"),
    [({}, "text/html", False), ({"Ping-Body-Limit": "1"}, "text/html", True), ({}, "a/b", True)],
)
async def test_a_login_page_is_no_sign_of_a_heartbeat(headers: dict[str, str], kind: str, arrives: bool) -> None:
    async def hear(request: web.Request) -> web.Response:
        if request.path == "/details":
            return web.Response(status=302, headers={"Location": "/elsewhere"})
        return web.Response(headers=headers, content_type=kind)

    app = web.Application()
    app.router.add_get("/{path}", hear)
    async with TestServer(app, host="127.0.0.1") as server:
        outcome = await OutsideHeartbeat(str(server.make_url("/details")), 60, served, lambda: 0).ping_if_due()
    assert (outcome == ("", "")) is arrives


@pytest.mark.slow
async def test_it_reports_failure_while_every_address_answers_410(tmp_path: Path) -> None:
    """No message is due, so only the nodes' own tries can show it."""
    service = Service()
    store = MemoryStore(MemoryCluster())
    await store.commit((), (Put(keys.state("main"), codec.dump(LED)),))
    clocks = StewardClocks(lambda: service.now_s, lambda: 1e9 + service.now_s)
    app = web.Application()

    async def answer(_: web.Request) -> web.Response:
        return web.Response(status=410 if 100 < service.now_s < 1500 else 200)

    app.router.add_get("/{path:.*}", answer)
    async with service.server() as outside, TestServer(app, host="127.0.0.1") as provider:
        channels = (Ntfy(str(provider.make_url("")), "jo"),)
        delivery = AlertDelivery("shop", EscalationPlan(("jo",)), {"jo": "Jo"}, {"jo": channels}, UTC, (8, 0))
        alerts = AlertsDuty("ams", ("ams",), Cluster(), delivery, tmp_path / "book.json", clocks.wall_s)
        need = RequiredService(describe_alert_need("jo"), 180.0, partial(probe_person_addresses, channels))
        prover = ServiceProver("ams", "main", store, [need], clocks)
        url = f"{outside.make_url('/c')}?key=s3cret"
        duty = build_heartbeat_duty(url, alerts, 60, served, clocks.now_s, (), partial(read_node_proofs, store, "main"))
        for service.now_s in range(0, 1800, 60):
            context = DutyContext("ams", clocks.wall_s(), LED, (), AsyncMock())
            await prover.work(context)
            await duty.work(context)
            if service.now_s == 600:
                (person,) = (await build_alerts_answer(AlertSources(store, "main"), ("jo",), 0.0)).people
                assert "HTTP 410" in person.probe_problems[0].problem
    failures = [now_s for now_s, path in service.pings if path == "/c/fail"]
    assert (failures[0], len(service.pings)) == (1080, 30)
    assert 1440 <= failures[-1] < 1680


async def test_it_reports_that_nobody_can_be_reached_without_etcd_too() -> None:
    service = Service()
    speaker = Speaker(is_it=True)
    async with service.server() as outside:
        duty = build_heartbeat_duty(f"{outside.make_url('/c')}?key=s3cret", speaker, 60, served, lambda: service.now_s)
        assert duty.alone is not None
        await duty.alone()
        speaker.is_unheard = True
        await duty.alone()
    assert [path for _, path in service.pings] == ["/c", "/c/fail"]
