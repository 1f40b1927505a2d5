"""Polls the nodes just after a machine has switched, until the comparisons of `../rules/` have a verdict."""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.app.release_watch import ReleaseWatch, Symptom, TrialVerdict
from flightmode.model.monitoring.status import Status
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.operations.clients.api import ClusterClient, fetch_freshest_status
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.rules.release_comparison import SwitchObservation, is_database_well
from flightmode.parts.app.deploy.rules.suspicions import read_task_reports
from flightmode.parts.app.deploy.rules.task_comparison import judge_tasks
from flightmode.parts.entry.state.node_requests import POLL_S, fetch_overview

_ANNOUNCE_S: Final = 3.0
_TASKS_POLL_S: Final = 1.0

_Judgement = Callable[[SwitchObservation, float], TrialVerdict | None]


class CustomerJudge:
    """Judges the switches of one order.  It raises no error: a failed request is just no evidence."""

    def __init__(self, cluster: ClusterClient, report: Report, before: EntryOverview | None = None) -> None:
        """`before` is an overview from before the first switch.

        Without it, the overview at the start of each judgement is used.  After a slow switch, little of its minute
        is from before.
        """
        self._cluster = cluster
        self._report = report
        self._before = before

    async def find_harm(self, changed: Sequence[str], others: Sequence[str]) -> str:
        """Describe the errors if the customers of `changed` clearly do worse with the new release.  Else empty."""
        verdict = await self._observe(changed, others, SwitchObservation.judge_deploy)
        if verdict is None or not verdict.seen or not await self._is_database_well():
            return ""
        if verdict.is_better:
            return verdict.seen
        self._report(Caution(f"Both releases fail for customers, so the deploy continues: {verdict.seen}."))
        return ""

    async def judge_trial(
        self, changed: Sequence[str], others: Sequence[str], watch: ReleaseWatch
    ) -> TrialVerdict | None:
        """Return whether the watch's symptom is clearly better with the previous release on `changed`.

        None means that the other machines must follow first.  Only then do its workers take tasks.
        """
        symptom = Symptom.ERRORS if watch.suspicion is None else watch.suspicion.symptom
        if symptom is Symptom.FAILED_TASKS and others:
            canary = await self._observe(changed, others, SwitchObservation.judge_deploy)
            if canary is None or not canary.seen:
                return None
            return TrialVerdict(False, f"pages fail with the previous release: {canary.seen}")
        if symptom is Symptom.FAILED_TASKS:
            return await self._observe_tasks(changed, watch)
        judge_speed = partial(SwitchObservation.judge_speed, watch=watch)
        judge = judge_speed if symptom is Symptom.SLOW_PAGES else SwitchObservation.judge_trial
        verdict = await self._observe(changed, others, judge)
        return verdict or TrialVerdict(False, "the nodes could not tell what customers get")

    async def _observe_tasks(self, machines: Sequence[str], watch: ReleaseWatch) -> TrialVerdict:
        assert watch.suspicion is not None
        self._report("comparing how the tasks end")
        began_s = time.monotonic()
        observation = self._before and SwitchObservation(machines, (), self._before)
        while True:
            status = await self._fetch_status()
            overview = await self._fetch_overview()
            elapsed_s = time.monotonic() - began_s
            if observation and overview:
                observation.add_overview(overview, elapsed_s)
                if errors := observation.describe_new_errors():
                    return TrialVerdict(False, errors)
            reports = {} if status is None else read_task_reports(status, watch.previous)
            if verdict := judge_tasks(watch.suspicion, {name: reports.get(name) for name in machines}, elapsed_s):
                return verdict
            await asyncio.sleep(_TASKS_POLL_S)

    async def _observe(self, changed: Sequence[str], others: Sequence[str], judge: _Judgement) -> TrialVerdict | None:
        began_s = time.monotonic()
        overview = await self._fetch_overview()
        before = self._before or overview
        if before is None:
            return None
        observation = SwitchObservation(changed, others, before)
        is_announced = False
        while True:
            elapsed_s = time.monotonic() - began_s
            if overview is not None:
                observation.add_overview(overview, elapsed_s)
            if (verdict := judge(observation, elapsed_s)) is not None:
                return verdict
            if elapsed_s >= _ANNOUNCE_S and not is_announced:
                self._report(f"comparing what customers get from {', '.join(changed)}")
                is_announced = True
            await asyncio.sleep(POLL_S)
            overview = await self._fetch_overview()

    async def _fetch_overview(self) -> EntryOverview | None:
        try:
            return await fetch_overview(self._cluster, hurries=True)
        except FlightmodeError:
            return None

    async def _fetch_status(self) -> Status | None:
        try:
            return (await fetch_freshest_status(self._cluster)).status
        except FlightmodeError:
            return None

    async def _is_database_well(self) -> bool:
        status = await self._fetch_status()
        return status is not None and is_database_well(status, status.wall_s)
