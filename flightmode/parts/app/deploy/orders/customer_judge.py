"""Polls the entries just after a machine has switched, until `../rules/release_comparison.py` has a verdict."""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.app.release_watch import TrialVerdict
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.operations.clients.api import ClusterClient, fetch_freshest_status
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.rules.release_comparison import SwitchObservation, is_database_well
from flightmode.parts.entry.state.node_requests import POLL_S, fetch_overview

_ANNOUNCE_S: Final = 3.0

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

    async def judge_trial(self, changed: Sequence[str], others: Sequence[str]) -> TrialVerdict:
        """Return whether the customers of `changed` clearly do better with the previous release."""
        verdict = await self._observe(changed, others, SwitchObservation.judge_trial)
        return verdict or TrialVerdict(False, "the nodes could not tell what customers get")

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

    async def _is_database_well(self) -> bool:
        try:
            status = (await fetch_freshest_status(self._cluster)).status
        except FlightmodeError:
            return False
        return is_database_well(status, status.wall_s)
