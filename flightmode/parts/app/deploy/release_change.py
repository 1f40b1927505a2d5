"""A deploy or a rollback on locked machines.  The conductor and the commands over SSH share it."""

import asyncio
import itertools
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final

from flightmode.errors import FlightmodeError, MachineLeftOut, NoEarlierRelease, RequestWrong
from flightmode.model.app.releases import DeployResult, OwnerFiles
from flightmode.model.monitoring.history_record import DEPLOYS_PATH
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.deploy.drains import DeployTraffic
from flightmode.parts.app.deploy.layer_files import name_layer_files
from flightmode.parts.app.deploy.owner_files import warn_of_pending_settings
from flightmode.parts.app.deploy.rollout import DeployRollout, Judge
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.deploy.rules.kept_releases import find_kept_release
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.release.image.builder import ReadChunk

_POST_WITHIN_S: Final = 1.5


@dataclass(frozen=True, slots=True)
class ReleaseChange:
    """Checks that a change can begin, runs its rollout, and returns the result.

    Each method continues if it is repeated, and raises like `DeployRollout.roll_out`.
    """

    cluster_dir: ClusterDir
    machines: DeployMachines
    traffic: DeployTraffic
    read_owner_files: Callable[[], OwnerFiles | None]

    async def choose_free_name(self, release: str, digest: str) -> str:
        """Return the release's name, with a suffix if it stands for another archive, which the machines would start.

        The caller chooses the name.  So a thief of CI's secret could give other code the name of a trusted commit.
        The archive decides the suffix, so that a repeated deploy finds it again.
        """
        suffixes = (compute_digest(f"{digest}{number}".encode())[:8] for number in itertools.count())
        name = release
        while await self._is_taken(name, digest):
            name = f"{release[:55]}-{next(suffixes)}"
        if name != release:
            self.machines.report(Caution(f"Another archive was deployed as {release}, so this one is {name}."))
        return name

    async def _is_taken(self, release: str, digest: str) -> bool:
        if known := self.machines.record.digests.get(release):
            return known != digest
        digest_by_machine = await self.machines.read_archive_digests(release)
        return any(stored != digest for stored in digest_by_machine.values())

    async def deploy(
        self,
        release: str,
        digest: str,
        archive: bytes | None,
        *,
        may_stop_at_findings: bool,
        read_chunk: ReadChunk | None = None,
        judge: Judge | None = None,
        pauses: bool = False,
    ) -> DeployResult:
        """Give all machines a new release.  Without `archive`, a machine that has built it supplies the source."""
        machines = self.machines
        was_seen_serving = machines.digests.has_served() or self.cluster_dir.restore_marker.exists()
        is_recovery = next_step.is_recovery(machines.record, machines.present, was_seen_serving=was_seen_serving)
        stops_at_findings = may_stop_at_findings and not is_recovery
        rollout = DeployRollout(
            machines, self.traffic, archive, digest, read_chunk, stops_at_findings=stops_at_findings, judge=judge
        )
        return await self._run(rollout, release, is_rollback=False, pauses=pauses)

    def choose_rollback_release(self, named: str = "", *, is_chosen: bool = False) -> str:
        """Return the release to go back to.  If an order has `named` one, it is never an earlier one.

        With `is_chosen`, the user has typed `named`, which may be any kept release.
        Raises NoEarlierRelease, ChangeUnsettled.
        """
        self.machines.refuse_disputed_record()
        record = self.machines.record
        if is_chosen:
            return find_kept_release(record, named)
        if named and named == record.good:
            return named
        release = next_step.find_rollback_release(record)
        if named and named != release:
            text = f"the releases have changed: a rollback would now go to {release}, not to {named}"
            raise NoEarlierRelease(text, hint="flightmode status", changed_nothing=True)
        return release

    async def roll_back(self, release: str, judge: Judge | None = None, *, judges_all: bool = False) -> DeployResult:
        """Give all machines an earlier release.  With `judges_all`, the judge is asked again after the last one."""
        self.machines.report(Caution(f"Going back to {release}. This undoes no migration."))
        rollout = DeployRollout(self.machines, self.traffic, judge=judge)
        return await self._run(rollout, release, is_rollback=True, judges_all=judges_all)

    async def _run(
        self, rollout: DeployRollout, release: str, *, is_rollback: bool, pauses: bool = False, judges_all: bool = False
    ) -> DeployResult:
        machines = self.machines
        before = machines.record
        self._refuse_unprovisioned_machines()
        if files := self.read_owner_files():
            await warn_of_pending_settings(machines, files)
        if changing := [machine.name for machine in machines.present if machine.current != release]:
            await self.traffic.refuse_needless_downtime()
            # An interrupted change has left the machines with different releases, and must be able to end.
            await name_layer_files(machines, changing, may_stop=rollout.stops_at_findings and not before.target)
        if before.target:
            action = "Continuing" if before.target == release else "Giving up"
            machines.report(f"{action} the interrupted change to {before.target}.")
        inputs = next_step.DeployInputs(
            migrates=bool(machines.config.app.migrate),
            left_out=tuple(machines.left_out),
            drained_by_user=await self.traffic.list_user_drains(),
            checks_release=True,
            compares_errors=rollout.judge is not None,
            pauses=pauses,
            compares_all=judges_all,
        )
        async with report_deploy_events(self.cluster_dir, "rollback" if is_rollback else "deploy", release):
            await rollout.roll_out(release, inputs, is_rollback=is_rollback)
        names = self.require_all_machines(release)
        restarted = tuple(name for name in names if name in rollout.progress.switched)
        return DeployResult(names, release, before.good, restarted, rollout.has_migrated, rollout.warnings)

    def _refuse_unprovisioned_machines(self) -> None:
        for name, path in self.machines.missing.items():
            if name not in self.machines.left_out:
                text = f"{name} is not set up for [app] yet: it lacks {path}"
                text += ".\nIf that is a worker that needs the new code, deploy without it first."
                raise RequestWrong(text, hint="flightmode provision")

    def require_all_machines(self, release: str) -> tuple[str, ...]:
        """Return the machines.  Raises MachineLeftOut if some were left out."""
        machines = self.machines
        names = tuple(machines.present_names)
        if machines.left_out:
            is_ours = bool(machines.record.good) and release == machines.record.good
            then = machines.catch_up_advice if is_ours else "When all machines are back, repeat this without --without."
            lacking = " and ".join(machines.left_out)
            raise MachineLeftOut(f"{release} runs on {' and '.join(names)}, but {lacking} did not get it.\n{then}")
        return names


@asynccontextmanager
async def report_deploy_events(cluster_dir: ClusterDir, kind: str, release: str = "") -> AsyncIterator[None]:
    """Tell the nodes the start and the outcome of the block, for their records.  A silent node never stops a deploy."""
    body = {"id": secrets.token_hex(8), "kind": kind, "release": release}
    # A rollback is urgent, so it does not wait for this.
    beginning = asyncio.create_task(_post_to_nodes(cluster_dir, body | {"step": "began"}))
    step = "failed"
    try:
        yield
        step = "done"
    finally:
        await beginning
        await _post_to_nodes(cluster_dir, body | {"step": step})


async def _post_to_nodes(cluster_dir: ClusterDir, body: dict[str, str]) -> None:
    """Post to every node.  One record is enough."""
    with suppress(FlightmodeError, TimeoutError):
        async with (
            asyncio.timeout(_POST_WITHIN_S),
            operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster,
        ):
            posts = (cluster.post_to(node, DEPLOYS_PATH, body) for node in cluster.nodes)
            await asyncio.gather(*posts, return_exceptions=True)
