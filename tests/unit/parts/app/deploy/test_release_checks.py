"""The orders that the leader's steward gives by itself, on a simulated site."""

from dataclasses import replace
from random import Random

import pytest

from flightmode.config import parse_config
from flightmode.errors import DeployUnfinished
from flightmode.health.reported_facts import DependenciesReport, DependencyState
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.release_watch import begin_return_watch
from flightmode.model.app.releases import OrderKind, OrderRequest, ReleaseOrder, ReleasesRecord
from flightmode.model.drills.drill import DRILL_DUTY, DrillHold, DrillKind, DrillRequest, DrillsRecord
from flightmode.model.monitoring.status import Status, StatusAppMachine, StatusTerm
from flightmode.parts.app.deploy.orders.checks_duty import ReleaseChecksDuty
from flightmode.parts.app.deploy.rules.orders import fail_order
from flightmode.parts.app.deploy.rules.release_comparison import begin_watch
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.alert_requests import DEPENDENCIES_DUTY, FLIGHT_REQUEST, OwnerFlight
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Put
from flightmode.store.stored_reports import StoredReports
from simulator.memory.store import MemoryCluster, MemoryStore
from simulator.releases.site import BUSIEST, NEW, OLD, Request, Shape, Site
from tests.unit.config.parsing_setup import GOOD
from tests.unit.views import STATE


class Leader:
    """The release `new` has run for a minute."""

    def __init__(self, *, is_broken: bool, rollback: str = "always") -> None:
        def fails(request: Request) -> bool:
            if request.release == OLD:
                return request.page == self.page_of_dropped_column
            return is_broken and request.release == NEW and request.page == BUSIEST

        self.page_of_dropped_column: int | None = None
        self.site = Site(Shape(20.0, 50, 5), Random(1), fails, None)
        self.serve_a_minute()
        watch = begin_watch(NEW, OLD, self.site.overview, self.site.now_s)
        self.site.releases = dict.fromkeys(self.site.machines, NEW)
        self.serve_a_minute()

        self.etcd = MemoryCluster()
        self.records = ReleaseRecords(MemoryStore(self.etcd), "main")
        self.put(keys.releases_record("main"), ReleasesRecord(deploys=DeployRecord(history=(OLD, NEW)), watch=watch))
        config = parse_config(GOOD)
        entry = config.entry.model_copy(update={"domains": ("shop.example",)})
        alerts = config.alerts.model_copy(update={"rollback": rollback})
        self.duty = ReleaseChecksDuty(
            config.model_copy(update={"entry": entry, "alerts": alerts}), self.records, self.ask
        )

    def serve_a_minute(self) -> None:
        for _ in range(12):
            self.site.run(5.0)

    def put(self, key: str, value: object) -> None:
        self.etcd.commit((), (Put(key, codec.dump(value)),))

    async def ask(self, path: str) -> object:
        machines = tuple(
            StatusAppMachine(name, True, release, (), None) for name, release in self.site.releases.items()
        )
        status = Status(store_reachable=True, writes="ams", state=StatusTerm(1, "ams"), app=machines)
        return codec.to_data({"/status": status, "/entry": self.site.overview}[path])

    async def run_round(self) -> OrderKind | None:
        """Return the kind of the open order."""
        reports = StoredReports("main", lambda: self.records.store.read(keys.steward_prefix("main")))
        await self.duty.work(DutyContext("ams", self.site.now_s, STATE, (), reports))  # type: ignore[arg-type]
        order = (await self.records.read()).value.order
        return None if order is None else order.request.kind


@pytest.mark.slow
async def test_a_release_that_hurts_gets_one_trial_also_instead_of_a_catch_up() -> None:
    leader = Leader(is_broken=True)
    catch_up = ReleaseOrder(OrderRequest("1", OrderKind.CATCH_UP), "ams", 0.0)
    await leader.records.update(lambda record: replace(record, order=catch_up))
    assert await leader.run_round() is OrderKind.TRIAL
    (entry,) = (await read_audit_log(leader.records.store, "main")).deeds.deeds
    assert (entry.who, entry.what) == ("ams", "trial from new to old")

    await leader.records.update(lambda record: fail_order(record, DeployUnfinished("no better"), leader.site.now_s))
    leader.serve_a_minute()
    assert await leader.run_round() is None


@pytest.mark.slow
async def test_no_trial_for_a_good_release_or_against_the_setting_or_while_a_dependency_is_down() -> None:
    assert await Leader(is_broken=False).run_round() is None
    assert await Leader(is_broken=True, rollback="never").run_round() is None
    leader = Leader(is_broken=True)
    down = DependenciesReport(leader.site.now_s, (DependencyState("payments", False, "HTTP 503"),))
    leader.put(keys.duty_report("main", DEPENDENCIES_DUTY), down)
    assert await leader.run_round() is None


@pytest.mark.slow
async def test_with_in_flight_a_trial_waits_for_a_flight() -> None:
    leader = Leader(is_broken=True, rollback="in-flight")
    assert await leader.run_round() is None
    now_s = leader.site.now_s
    leader.put(keys.duty_request("main", FLIGHT_REQUEST), OwnerFlight(now_s - 1, now_s + 99, "operator"))
    assert await leader.run_round() is OrderKind.TRIAL


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("page", "is_down", "is_told"), [(5, False, True), (None, False, False), (5, True, False)])
async def test_the_previous_release_is_watched_in_turn(page: int | None, *, is_down: bool, is_told: bool) -> None:
    leader = Leader(is_broken=True)
    returned = begin_return_watch((await leader.records.read()).value.watch, leader.site.now_s)
    await leader.records.update(lambda _: ReleasesRecord(deploys=DeployRecord(history=(OLD,)), return_watch=returned))
    leader.site.releases = dict.fromkeys(leader.site.machines, OLD)
    leader.page_of_dropped_column = page
    await leader.run_round()
    assert (await leader.records.read()).value.return_watch == returned

    leader.serve_a_minute()
    services = DependenciesReport(leader.site.now_s, (DependencyState("payments", not is_down, "HTTP"),))
    leader.put(keys.duty_report("main", DEPENDENCIES_DUTY), services)
    assert await leader.run_round() is None
    counted = (await leader.records.read()).value.return_watch
    assert (counted.counted_wall_s, bool(counted.harm)) == (leader.site.now_s, is_told)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("drills", "kind"),
    [
        (DrillsRecord(), OrderKind.CATCH_UP),
        (DrillsRecord(holds=(DrillHold("1", "deploy", 999.0),)), OrderKind.CATCH_UP),
        (DrillsRecord(holds=(DrillHold("1", "provision", 999.0),)), None),
        (DrillsRecord(request=DrillRequest("1", (DrillKind.HOST,), "operator", 0.0, 999.0)), None),
    ],
)
async def test_a_catch_up_waits_for_a_drill_and_for_provision(drills: DrillsRecord, kind: OrderKind | None) -> None:
    leader = Leader(is_broken=False)
    leader.site.releases["web2"] = OLD
    leader.put(keys.duty_report("main", DRILL_DUTY), drills)
    assert await leader.run_round() is kind
