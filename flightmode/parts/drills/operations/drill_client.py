"""`flightmode drill`: asks the cluster for drills, and watches them.

The cluster does all the work.  So nothing here has to be undone if the command is killed.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from flightmode.errors import (
    AgentUnavailable,
    DrillInProgress,
    DrillOutcomeUnknown,
    FlightmodeError,
    NodeUnreachable,
)
from flightmode.model.drills import drill
from flightmode.model.drills.drill import (
    DrillKind,
    DrillPlanList,
    DrillResultHistory,
    DrillResultRecord,
    DrillsAnswer,
    DrillsRecord,
    DrillStartRequest,
    RunningDrill,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.clients.api import ClusterClient, error_from_response
from flightmode.parts.drills.rules.command_holds import explain_holds
from flightmode.parts.drills.rules.state_machine import LATE_S
from flightmode.polling import Poll
from flightmode.store import codec

POLL_S: Final = 0.5
SILENT_S: Final = 360.0
"""How long no node may answer, or a step be overdue.  That is longer than any fault."""


class DrillClient:
    """The drill routes of any node that answers.  A drill's target is silent for a while."""

    def __init__(self, cluster: ClusterClient, now_s: Callable[[], float] = time.monotonic) -> None:
        self._cluster, self._now_s = cluster, now_s
        self._nodes = list(cluster.nodes)

    async def fetch_current(self) -> DrillsAnswer:
        """Return the running drill and the last results.  Raises like `ClusterClient.best`."""
        return await self._get_from_any_node(DrillsAnswer, drill.PATH)

    async def fetch_history(self) -> DrillResultHistory:
        """Return the stored results.  Raises like `ClusterClient.best`."""
        return await self._get_from_any_node(DrillResultHistory, drill.HISTORY_PATH)

    async def fetch_plans(self, kinds: Sequence[DrillKind]) -> DrillPlanList:
        """Return what these drills would do now.  Raises like `ClusterClient.best`."""
        return await self._get_from_any_node(DrillPlanList, f"{drill.PLAN_PATH}?kinds={','.join(kinds)}")

    async def start(self, start: DrillStartRequest) -> None:
        """Ask for the drills.  Raises the guard's refusal, or DrillUnseen."""
        try:
            await self._cluster.post(drill.PATH, codec.to_data(start))
        except NodeUnreachable as failure:
            text = f"it is unknown whether the drill has started: {failure.message}"
            raise DrillOutcomeUnknown(text) from None

    async def abort(self, request: str | None = None) -> str | None:
        """Abort that request, or whichever is open.  Returns its id, or None if it is not open."""
        found = open_request_id((await self.fetch_current()).drills)
        if found is None or request not in (None, found):
            return None
        try:
            await self._cluster.post_to(self._nodes[0], drill.ABORT_PATH, {})
        except AgentUnavailable:
            # The witness can't sign the end of an entry's fault.
            await self._cluster.post(drill.ABORT_PATH, {})
        return found

    async def abort_with_retries(self, request: str) -> None:
        """Abort that request, also while a failover takes etcd away.  Raises DrillUnseen."""
        await self._call_with_retries(lambda: self.abort(request))

    async def watch_progress(
        self, request: str, tell: Callable[[RunningDrill | DrillResultRecord], None]
    ) -> tuple[DrillResultRecord, ...]:
        """Tell each step and each result once, and return the results.  Raises DrillUnseen."""
        results: dict[str, DrillResultRecord] = {}
        step: object = None
        while True:
            answer = await self._call_with_retries(self.fetch_current)
            for each in answer.drills.recent:
                if each.request == request and each.id not in results:
                    results[each.id] = each
                    tell(each)
            if open_request_id(answer.drills) != request:
                return tuple(results.values())
            _refuse_if_overdue(answer)
            running = answer.drills.running
            if running is not None and step != (step := _progress_key(running)):
                tell(running)
                self._deprioritize_node(running.plan.target)
            await asyncio.sleep(POLL_S)

    async def _call_with_retries[T](self, ask: Callable[[], Awaitable[T]]) -> T:
        async for _ in Poll(SILENT_S, POLL_S, now_s=self._now_s):
            try:
                return await ask()
            except FlightmodeError as failure:
                why = failure.message
        raise DrillOutcomeUnknown(f"no node has told of the drill for {humanize_duration(SILENT_S)}: {why}")

    async def _get_from_any_node[T](self, kind: type[T], path: str) -> T:
        failures: list[FlightmodeError] = []
        for node in tuple(self._nodes):
            try:
                answer = await self._cluster.get(node, path)
            except FlightmodeError as failure:
                failures.append(failure)
            else:
                if answer.status == 200:
                    return codec.from_data(kind, answer.body)
                failures.insert(0, error_from_response(answer))
            self._deprioritize_node(node)
        if not isinstance(failures[0], NodeUnreachable):
            raise failures[0]
        text = "\n  ".join(("no node answers:", *(each.message for each in failures)))
        raise NodeUnreachable(text, hint=failures[0].hint_text)

    def _deprioritize_node(self, node: str) -> None:
        self._nodes.sort(key=lambda each: each == node)


def open_request_id(drills: DrillsRecord) -> str | None:
    """Return the id of the request that has not ended yet."""
    request, running = drills.request, drills.running
    if running is not None:
        return running.request
    return None if request is None else request.id


def refuse_during_drill(drills: DrillsRecord, outcome: str = "") -> None:
    """Raise DrillInProgress if a drill runs or waits.  `outcome` begins the message; by default, nothing changed."""
    if open_request_id(drills) is not None:
        running = drills.running
        what = "a drill" if running is None else f"the drill `{running.plan.kind}`"
        text = f"{what} is running. Wait for it, or type `flightmode drill --abort`"
        raise DrillInProgress(f"{outcome}: {text}" if outcome else text, changed_nothing=not outcome)


def is_fault_on_or_pending(answer: DrillsAnswer) -> bool:
    """Whether a drill's fault is on, or is still to come.  A drill that hangs makes none."""
    request, running = answer.drills.request, answer.drills.running
    if request is None or running is None or answer.wall_s > running.deadline_wall_s + LATE_S:
        return False
    has_begun = running.fault_wall_s is not None and running.plan.kind in drill.WITH_FAULT
    if not has_begun and any(explain_holds(answer.drills, answer.wall_s)):
        # The drill waits for the command, so the command must not stop for the drill.
        return False
    return not drill.WITH_FAULT.isdisjoint((running.plan.kind, *request.kinds))


def is_fault_on(answer: DrillsAnswer) -> bool:
    """Whether a drill disturbs the cluster right now."""
    running = answer.drills.running
    return running is not None and running.phase is drill.DrillPhase.FAULT and is_fault_on_or_pending(answer)


def _progress_key(running: RunningDrill) -> object:
    return running.id, running.phase, running.ending, running.why, running.seen


def _refuse_if_overdue(answer: DrillsAnswer) -> None:
    request, running = answer.drills.request, answer.drills.running
    due_s = running.deadline_wall_s if running else request.expires_wall_s if request else None
    if due_s is not None and answer.wall_s - due_s >= SILENT_S:
        text = f"no steward continues the drill: it is {humanize_duration(answer.wall_s - due_s)} overdue"
        raise DrillOutcomeUnknown(text, hint="flightmode explain FM688")
