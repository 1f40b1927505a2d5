"""Checks and rehearses a major upgrade, asks the cluster for it, and finishes the operator's part.

The cluster carries the upgrade out by itself.  Each run continues from what the cluster shows.
Only the rehearsal's doubts are kept in a file, because a later run does not rehearse again.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.config.text.edit import set_postgres_major
from flightmode.errors import FlightmodeError, InterfaceError, MajorGivenUp, MajorUnfinished, NodeUnreachable
from flightmode.model.postgres.major_upgrade import (
    ENDED,
    HOLDING,
    PREPARES_S,
    SWAPPED,
    MajorUpgradeRecord,
    UpgradePhase,
)
from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.backups.list_and_request import WaitClock
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.major_upgrade.downtime_and_rollback_messages import (
    DowntimeForecast,
    find_config_obstacles,
    proxy_hold_s,
    refuse_if_obstacles,
)
from flightmode.operations.major_upgrade.remote_node_calls import MajorUpgradeNodes, MajorUpgradeState, PrimaryVersion
from flightmode.pki.private_files import replace_file_text
from flightmode.process import durable_write

_POLL_S: Final = 0.3


@dataclass(frozen=True, slots=True)
class MajorUpgradeResult:
    """The new version was seen to serve, with a synchronous standby."""

    serving: PrimaryVersion
    upgrade: MajorUpgradeRecord | None
    """The upgrade that has led here.  None if the cluster has no record of one."""
    steps: int = 0
    old_backups: str | None = None
    """The name under which the storage has the old version's backups."""


@dataclass(frozen=True, slots=True)
class MajorUpgradeCommand:
    """One run of `flightmode upgrade --postgres`."""

    cluster_dir: ClusterDir
    major: int
    nodes: MajorUpgradeNodes
    wait_s: float
    report: Report
    pace: WaitClock

    async def plan(self) -> DowntimeForecast | MajorUpgradeState:
        """Check and rehearse.  Return the standing instead if no upgrade needs to begin.

        Raises MajorRefused, MajorRehearsalFailed, and the errors of SSH and of the nodes' APIs.
        """
        standing = await self._fetch_upgrade_state()
        if self._has_begun(standing):
            return standing
        await self._check_obstacles(standing.major)
        return await self._rehearse(standing.major)

    async def run(self, agree: Callable[[DowntimeForecast], float]) -> MajorUpgradeResult:
        """Upgrade, or continue.  `agree` returns the deadline in seconds, or raises.

        Raises like `plan`, and MajorGivenUp, MajorUnfinished.
        """
        standing = await self._fetch_upgrade_state()
        upgrade = standing.upgrade
        if not self._has_begun(standing):
            await self._check_obstacles(standing.major)
            self.report("making a backup")
            await self.nodes.back_up()
            within_s = agree(forecast := await self._rehearse(standing.major))
            self._save_manual_tasks(forecast.left)
            upgrade = await self._follow_phases(await self.nodes.request_upgrade(self.major, within_s))
        elif upgrade is not None and upgrade.phase not in ENDED:
            upgrade = await self._follow_phases(upgrade.id)
        elif upgrade is not None and upgrade.phase is UpgradePhase.FAILED:
            # That was an attempt at a later version.
            upgrade = None
        self._write_major_to_config()
        try:
            return await self._finish(upgrade)
        except FlightmodeError as failure:
            text = f"the cluster has PostgreSQL {self.major}, but is not finished: {failure}"
            raise self._unfinished_error(text) from None

    @property
    def todo_path(self) -> Path:
        """The file that lists what is left to the operator, who deletes it in the end."""
        return self.cluster_dir.path.with_name(f"after-postgres-{self.major}.txt")

    def read_manual_tasks(self) -> list[str]:
        """Return what is left to the operator."""
        if not self.todo_path.exists():
            return []
        lines = self.todo_path.read_text("utf-8-sig", "replace").splitlines()
        return [escape_unprintable(each) for each in lines if each.strip()]

    def _save_manual_tasks(self, left: tuple[str, ...]) -> None:
        if left:
            durable_write.write_file(self.todo_path, "".join(f"{escape_unprintable(x)}\n" for x in left), 0o644)
        else:
            durable_write.remove_file(self.todo_path)

    @property
    def _retry_command(self) -> str:
        return f"flightmode upgrade --postgres {self.major}"

    def _unfinished_error(self, text: str) -> MajorUnfinished:
        return MajorUnfinished(f"{text}\nRun the command again to continue.", hint=self._retry_command)

    async def _fetch_upgrade_state(self) -> MajorUpgradeState:
        try:
            return await self.nodes.fetch_upgrade_state()
        except InterfaceError as failure:
            if not (isinstance(failure, NodeUnreachable) or failure.retry):
                problem = f"the nodes' Flightmode knows no major upgrade ({failure.message})"
                refuse_if_obstacles([UpgradeObstacle("release", problem, "run `flightmode upgrade`")], self.major)
            raise

    def _has_begun(self, standing: MajorUpgradeState) -> bool:
        """Whether the cluster has this version, or is on its way.  Raises MajorRefused."""
        upgrade = standing.upgrade
        if upgrade is None or upgrade.phase in ENDED:
            return standing.major == self.major
        if upgrade.new_major != self.major:
            problem = f"an upgrade to PostgreSQL {upgrade.new_major} is under way"
            remedy = f"run `flightmode upgrade --postgres {upgrade.new_major}`"
            refuse_if_obstacles([UpgradeObstacle("under_way", problem, remedy)], self.major)
        return True

    async def _check_obstacles(self, running: int) -> None:
        """Each check needs the one before it.  Only the last needs the new version's programs."""
        refuse_if_obstacles(list(find_config_obstacles(self.cluster_dir.config, running, self.major)), self.major)
        self.report("checking the machines")
        refuse_if_obstacles(await self.nodes.find_early_obstacles(self.major), self.major)
        await self.nodes.install_new_version(self.major)
        self.report("checking the databases")
        refuse_if_obstacles(await self.nodes.find_obstacles(self.major), self.major)

    async def _rehearse(self, running: int) -> DowntimeForecast:
        size, took_s, left = await self.nodes.rehearse_upgrade(self.major)
        return DowntimeForecast(running, self.major, size, took_s, proxy_hold_s(self.cluster_dir.config), left)

    async def _follow_phases(self, ours: str) -> MajorUpgradeRecord:
        """Report each phase, and return the record at its good end.  Nodes may fail meanwhile."""
        self.report("the cluster is upgrading itself, and goes on if you interrupt this command")
        seen: MajorUpgradeState | None = None
        until_s, last = self.pace.now_s() + self.wait_s, "no node shows the upgrade"
        while self.pace.now_s() < until_s:
            try:
                standing = await self.nodes.fetch_upgrade_state()
            except InterfaceError as failure:
                last = failure.message
            else:
                upgrade, is_news = (standing.upgrade, not seen or standing.recency_key > seen.recency_key)
                if upgrade is not None and upgrade.id == ours and is_news:
                    seen, last = standing, standing.says
                    if self._has_ended(upgrade, standing.says):
                        return upgrade
                    lasts_s = upgrade.within_s if upgrade.phase in HOLDING else PREPARES_S
                    until_s = self.pace.now_s() + lasts_s + self.wait_s
            await self.pace.pause(_POLL_S)
        raise self._unfinished_error(f"the end of the upgrade was not seen. The last news: {last}")

    def _has_ended(self, upgrade: MajorUpgradeRecord, says: str) -> bool:
        """Act on a new phase.  Raises MajorGivenUp."""
        if upgrade.phase is UpgradePhase.FAILED:
            text = (
                f"the upgrade was given up: {upgrade.why}\nThe cluster keeps {upgrade.failure_outcome_text}. "
                "Try again when `flightmode status` is green."
            )
            raise MajorGivenUp(text)
        self.report(says)
        if upgrade.phase in SWAPPED:
            self._write_major_to_config()
        return upgrade.phase is UpgradePhase.DONE

    def _write_major_to_config(self) -> None:
        path = self.cluster_dir.path
        if load_cluster_dir(path).config.cluster.postgres_major != self.major:
            replace_file_text(path.resolve(), set_postgres_major(read_config_text(path), self.major))
            self.report(f"{path} now says postgres_major = {self.major}")

    async def _finish(self, upgrade: MajorUpgradeRecord | None) -> MajorUpgradeResult:
        """The backup comes first, because the new flightmode.toml restarts the stewards."""
        if upgrade is None:
            return MajorUpgradeResult(await self._verify_new_version(), None)
        if upgrade.why:
            self.report(Caution(upgrade.why))
        await self._verify_new_version()
        if (old := await self.nodes.find_old_stanza(upgrade.old_major)) is None:
            self.report("waiting for the first backup of the new version")
            await self.nodes.back_up()
            if (old := await self.nodes.find_old_stanza(upgrade.old_major)) is None:
                raise MajorUnfinished("the backups have no copy of the new version yet")
        steps = await self.nodes.roll_out_config()
        return MajorUpgradeResult(await self._verify_new_version(), upgrade, steps, old)

    async def _verify_new_version(self) -> PrimaryVersion:
        found = await self.nodes.query_primary_version()
        if found.major != self.major:
            raise MajorUnfinished(f"{found.primary} runs PostgreSQL {found.version}")
        if not found.synchronous:
            raise MajorUnfinished(f"{found.primary} has no synchronous standby")
        return found
