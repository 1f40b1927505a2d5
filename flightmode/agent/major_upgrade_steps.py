"""Takes this node's steps of a major upgrade, and observes how far they have come.

They have a job runner of their own.  Some take minutes while clients are served, and must not keep
a failover from starting or stopping PostgreSQL.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from flightmode.agent.clock import Clock
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.wakeup import Wakeup
from flightmode.errors import AgentError, FlightmodeError
from flightmode.model.cluster.action import UpgradeStep
from flightmode.model.cluster.view import NO_UPGRADE, MajorView
from flightmode.model.postgres.major_upgrade import ENDED, MajorUpgradeRecord, UpgradeStepKind
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeStage
from flightmode.postgres.major_upgrade.port import MajorUpgrade


class MajorSteps:
    """Runs one step at a time."""

    def __init__(self, port: MajorUpgrade | None, clock: Clock, wakeup: Wakeup) -> None:
        self._port, self._clock = port, clock
        self.jobs = JobRunner(clock, wakeup)
        self._id, self._since_s = "", 0.0
        self._cleared = False
        """The upgrade has ended and left nothing here, so the disk need not be read again."""

    def current_progress(self) -> MajorView:
        """The running step and the results.  Call this before anything else is observed."""
        return MajorView(None, self.jobs.running, self.jobs.results) if self._id else NO_UPGRADE

    async def observe_upgrade(self, so_far: MajorView, upgrade: MajorUpgradeRecord | None) -> MajorView:
        """Add what the disk shows, and leave out the results of earlier upgrades."""
        if upgrade is None or self._port is None:
            return NO_UPGRADE
        if upgrade.id != self._id:
            self._id, self._since_s, self._cleared = upgrade.id, self._clock.now_s(), False
        try:
            progress = UpgradeDiskState() if self._cleared else await self._port.read_progress()
        except FlightmodeError, OSError:
            progress = None
        nothing = progress is not None and progress.stage is UpgradeStage.NONE and so_far.job is None
        self._cleared = nothing and upgrade.phase in ENDED
        results = tuple(each for each in so_far.results if each.ended_s >= self._since_s)
        return replace(so_far, progress=progress, results=results, since_s=self._since_s)

    def start_step(self, action: UpgradeStep) -> None:
        """Begin the step, or cancel the running one.  Raises Busy."""
        if action.step is UpgradeStepKind.CANCEL:
            self.jobs.cancel_nowait("the upgrade no longer needs this step")
        else:
            self.jobs.begin(action.step.value, action.term, self._run_step(action))

    async def record_logical_slots(self) -> None:
        """Note the consumers' slots, between the last write and the stop."""
        await self._upgrade_port.record_logical_slots()

    @property
    def _upgrade_port(self) -> MajorUpgrade:
        if self._port is None:
            raise AgentError("this node has no database")
        return self._port

    async def _run_step(self, action: UpgradeStep) -> None:
        port = self._upgrade_port
        steps: dict[UpgradeStepKind, Callable[[], Awaitable[None]]] = {
            UpgradeStepKind.PREPARE: lambda: port.prepare(action.major),
            UpgradeStepKind.UPGRADE: port.upgrade,
            UpgradeStepKind.SWITCH: port.switch_data_dir,
            UpgradeStepKind.CARRY_OVER: port.recreate_slots,
            UpgradeStepKind.BUILD_STANDBY: lambda: port.build_standby(action.source),
            UpgradeStepKind.GO_BACK: port.roll_back,
            UpgradeStepKind.FINISH: port.finish,
            UpgradeStepKind.REMOVE_OLD: port.remove_old_directory,
        }
        await steps[action.step]()
