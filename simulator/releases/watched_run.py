"""One deploy and its watch, with slow pages and failing tasks.  The record of the orders and its rules are real."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.release_watch import ReleaseWatch, Symptom, TrialVerdict
from flightmode.model.app.releases import OrderKind, OrderOutcome, OrderRequest, ReleaseOrder, ReleasesRecord
from flightmode.model.monitoring.status import Status, StatusTerm
from flightmode.parts.app.deploy.rules.orders import end_order, may_have_trial, open_trial
from flightmode.parts.app.deploy.rules.release_comparison import SwitchObservation, begin_watch, order_by_customers
from flightmode.parts.app.deploy.rules.suspicions import find_suspicion, read_task_reports
from flightmode.parts.app.deploy.rules.task_comparison import judge_tasks
from simulator.releases.noise import BAD, DEPLOY_S, Noise, Trouble
from simulator.releases.site import BUSIEST, NEW, OLD, Bot, Shape, Site
from simulator.releases.workers import Workers

_REPORT_S: Final = 5.0
_HURRIED_S: Final = 1.0
_ORDER_S: Final = 3.0
"""From an order until its first drain."""
_CANARY_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class WatchOutcome:
    gone_s: float | None
    """From the end of the deploy until all machines had the previous release for good.  None: the release stayed."""
    trials: tuple[Symptom, ...]


def _choose_shape(trouble: Trouble, random: Random) -> Shape:
    per_s = 0.02 if trouble is Trouble.QUIET_SITE else random.choice((2.0, 3.0, 5.0))
    clients = random.choice((10, 50, 500) if trouble not in BAD else (1, 10, 50, 500))
    machines = random.choice((1, 2, 2, 3))
    return Shape(per_s, clients, random.choice((2, 4, 8)), machines, is_floating=random.random() < 0.3)


class WatchedRun:
    """Does what the conductor and the duty do."""

    def __init__(self, trouble: Trouble, seed: int) -> None:
        random = Random(f"{trouble.name} {seed}")
        self._random = random
        self._noise = Noise(trouble, random, is_outage_plain=seed % 3 != 0)
        self._switch_s = random.uniform(6, 10)
        self._tasks_per_s = random.choice((0.3, 1.0, 3.0))
        has_bot = Trouble.SLOW_BOT in self._noise.troubles
        bot = Bot(BUSIEST, random.choice((1.0, 20.0)), DEPLOY_S + random.uniform(0, 100)) if has_bot else None
        self._site = Site(_choose_shape(trouble, random), random, lambda _: False, bot)
        self._site.takes_ms = self._noise.time_request
        is_verbose = random.random() < 0.5
        self._workers = Workers(self._site.machines, random, self._noise.run_task, logs_successes=is_verbose)
        self._switched_s = 0.0

    def _run(self, seconds: float) -> None:
        began_s = self._site.now_s
        self._site.run(seconds)
        self._workers.run(began_s, self._site.now_s, self._tasks_per_s * self._noise.scale_tasks(began_s))

    def _switch(self, machines: Sequence[str], release: str) -> None:
        site = self._site
        for machine in machines:
            site.drained = machine
            self._run(_HURRIED_S)
            self._workers.switch(machine, release, site.now_s)
            self._run((self._switch_s - _HURRIED_S) / 2)
            self._run((self._switch_s - _HURRIED_S) / 2)
            site.releases[machine] = release
            site.drained = ""
            self._noise.started_s[machine] = site.now_s
            self._switched_s = site.now_s

    def _switch_all_at_once(self) -> None:
        site = self._site
        site.is_in_maintenance = self._random.random() < 0.3
        seconds = 90 if site.is_in_maintenance else 15
        self._noise.held_until_s = site.now_s + seconds
        while site.now_s < self._noise.held_until_s:
            self._run(_REPORT_S)
        site.is_in_maintenance = False
        for machine in site.machines:
            site.releases[machine] = NEW
            self._workers.switch(machine, NEW, site.now_s)
            self._noise.started_s[machine] = site.now_s

    def _read_status(self) -> Status:
        app = self._workers.describe(self._site.now_s)
        return Status(store_reachable=True, writes="ams", state=StatusTerm(1, "ams"), app=app)

    def _deploy(self) -> ReleasesRecord:
        site = self._site
        while site.now_s < DEPLOY_S:
            self._run(_REPORT_S)
        watch = begin_watch(NEW, OLD, site.overview, site.now_s)
        if Trouble.MIGRATION in self._noise.troubles:
            self._switch_all_at_once()
        else:
            self._switch(order_by_customers(site.machines, site.overview), NEW)
        order = ReleaseOrder(OrderRequest("deploy", OrderKind.DEPLOY, NEW), "owner", DEPLOY_S)
        record = ReleasesRecord(order, DeployRecord(history=(OLD, NEW)), watch=watch)
        return end_order(record, OrderOutcome(order, site.now_s))

    def _try_previous(self, watch: ReleaseWatch) -> TrialVerdict:
        site = self._site
        suspicion = watch.suspicion
        assert suspicion is not None
        self._run(_ORDER_S)
        first, *rest = order_by_customers(site.machines, site.overview, watch)
        observation = SwitchObservation([first], rest, site.overview)
        self._switch([first], OLD)
        is_for_tasks = suspicion.symptom is Symptom.FAILED_TASKS
        if is_for_tasks and rest:
            self._run(_CANARY_S)
            self._switch(rest, OLD)
        began_s = site.now_s
        verdict = None
        while verdict is None:
            self._run(_HURRIED_S)
            elapsed_s = site.now_s - began_s
            if is_for_tasks:
                verdict = judge_tasks(suspicion, read_task_reports(self._read_status(), OLD), elapsed_s)
            else:
                observation.add_overview(site.overview, elapsed_s)
                verdict = observation.judge_speed(elapsed_s, watch)
        wanted = OLD if verdict.is_better else NEW
        self._switch([name for name in (first, *rest) if site.releases[name] != wanted], wanted)
        return verdict

    def play(self, watch_s: float) -> WatchOutcome:
        site = self._site
        record = self._deploy()
        deployed_s = site.now_s
        trials: tuple[Symptom, ...] = ()
        while site.now_s < deployed_s + watch_s and may_have_trial(record, site.now_s):
            self._run(_REPORT_S)
            suspicion = find_suspicion(record.watch, site.overview, self._read_status(), site.now_s)
            if suspicion is None:
                continue
            trials += (suspicion.symptom,)
            record = open_trial(record, suspicion, order_id=str(len(trials)), by="ams", wall_s=site.now_s)
            assert record.watch is not None
            assert record.order is not None
            verdict = self._try_previous(record.watch)
            if verdict.is_better:
                return WatchOutcome(self._switched_s - deployed_s, trials)
            judged = replace(record, watch=replace(record.watch, verdict=verdict))
            record = end_order(judged, OrderOutcome(record.order, site.now_s))
        return WatchOutcome(None, trials)
