"""`flightmode deploy --staging`: installs the site's settings, and runs the usual rollout on its machine.

It takes only the site's own lock, drains nothing, and stores nothing in etcd.
"""

import asyncio
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from os.path import basename
from pathlib import Path
from shlex import join
from typing import Final

from flightmode.config.derived.derive_entry_site import entry_machines, health_check_path, normalize_domain
from flightmode.errors import (
    DeployUnfinished,
    FlightmodeError,
    RequestWrong,
    StagingCopyUnusable,
    StagingSiteUnreachable,
)
from flightmode.model.app.releases import DeployResult
from flightmode.model.web.staging_site import SECRET, authorization_header
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report, ignore_progress
from flightmode.parts.app.deploy.drains import DeployTraffic
from flightmode.parts.app.deploy.rollout import CHECK_S, DeployRollout
from flightmode.parts.app.deploy.rules.next_step import DeployInputs
from flightmode.parts.app.deploy.staging import probe, site_files
from flightmode.parts.app.deploy.staging.environment import build_staging_environment, refuse_production_values
from flightmode.parts.app.deploy.staging.find_copy import StagingCopyAccess, find_copy
from flightmode.parts.app.machines import disk_scripts
from flightmode.parts.app.machines.deploy_machines import DeployMachines, connect_machines
from flightmode.parts.app.machines.links import Connect, SshLink, connect_by_ssh, find_problem, try_on_each
from flightmode.parts.app.machines.state import Problem
from flightmode.parts.app.machines.steps import RunScript
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.parts.app.uploads.findings import check_bucket, require_fit_bucket
from flightmode.pki import read_secret
from flightmode.provision.desired.desired_state import UNITS, DesiredFile
from flightmode.remote.port import RemoteHost
from flightmode.remote.system_python import module_source_argv

_DEPLOY: Final = "flightmode deploy"


class _StagingTraffic(DeployTraffic):
    """Drains nothing, and doesn't warn of downtime, because the site has no customers."""

    async def drain_machine(self, machine: str, *, is_up: bool, at_any_cost: bool = False) -> None:
        return


@dataclass(frozen=True, slots=True)
class StagingDeploy:
    """Deploys to the staging site.  An interrupted deploy continues when it is repeated."""

    cluster_dir: ClusterDir
    report: Report
    connect: Connect = connect_by_ssh

    @property
    def url(self) -> str:
        port = self.cluster_dir.config.entry.https_port
        return f"https://{self._domain}{'' if port == 443 else f':{port}'}/"

    @property
    def password_file(self) -> Path:
        return self.cluster_dir.home / "secrets" / SECRET

    @property
    def _domain(self) -> str:
        return normalize_domain(self.cluster_dir.config.app.staging.domain)

    def refuse_without_site(self) -> None:
        """Raise RequestWrong if flightmode.toml describes no staging site."""
        if not self.cluster_dir.config.app.staging.domain:
            raise RequestWrong(
                f"{self.cluster_dir.path} has no staging site. Add these lines, and run `flightmode "
                'provision`:\n  [app.staging]\n  domain = "staging.example.org"',
                hint="flightmode provision",
            )

    async def deploy_commit(self, packed: PackedRelease) -> DeployResult:
        """Run a commit against the copy, and check that it answers through the entries."""
        try:
            return await self._deploy(packed)
        except FlightmodeError as failure:
            # Without --staging, the hint would deploy the commit to production.
            if failure.hint_text.startswith(_DEPLOY) and "--help" not in failure.hint_text:
                failure.hint_text = failure.hint_text.replace(_DEPLOY, f"{_DEPLOY} --staging", 1)
            raise

    async def _deploy(self, packed: PackedRelease) -> DeployResult:
        config = self.cluster_dir.config
        refuse_production_values(config, self.cluster_dir.home)
        findings = await asyncio.to_thread(check_bucket, config, self.cluster_dir.home, of_staging=True)
        require_fit_bucket(findings, self.report, may_stop=True)
        copy = await find_copy(self.cluster_dir, self.connect)
        self.report(f"using the staging copy on {copy.node}")
        variables = build_staging_environment(config, self.cluster_dir.home, copy.url)
        copy_address = config.nodes[copy.node].host, copy.staged.proxy_port
        site = select_staging_site(self.cluster_dir)
        async with connect_machines(site, self.connect, self.report) as machines:
            ((name, link),) = machines.links.items()
            assert isinstance(link, SshLink)
            remote = link.remote
            is_provisioned = (await remote.run(site_files.IS_PROVISIONED)).status == 0
            if not (is_provisioned and self.password_file.exists()):
                text = f"{name} is not set up for [app.staging] yet"
                raise RequestWrong(text, hint="flightmode provision")
            async with machines.hold_lock():
                files = site_files.list_site_files(config, variables, copy_address)
                await _install_site_files(machines, name, remote, files)
                await _check_copy_login(machines, name, copy)
                rollout = DeployRollout(
                    machines, _StagingTraffic(None, machines), packed.archive, read_chunk=packed.read_chunk
                )
                previous = machines.record.good
                await rollout.roll_out(packed.release, DeployInputs(bool(config.app.migrate), checks_release=True))
                await self._probe_site(remote, name)
        restarted = tuple(rollout.progress.switched)
        return DeployResult((name,), packed.release, previous, restarted, rollout.has_migrated)

    async def _probe_site(self, remote: RemoteHost, name: str) -> None:
        """Request a page through each entry.  Only a failure of the entry on the site's machine is an error."""
        config = self.cluster_dir.config
        authorization = authorization_header(read_secret(self.password_file.parent, SECRET))
        command = join(module_source_argv(probe))

        async def visit(entry: str) -> Problem | None:
            host = self.cluster_dir.host_of(entry)
            path = health_check_path(config)
            request = probe.StagingProbe(host, config.entry.https_port, self._domain, path, authorization, CHECK_S)
            result = await remote.run(command, stdin=json.dumps(asdict(request)).encode())
            return find_problem(result)

        for entry, problem in (await try_on_each(entry_machines(config), visit)).items():
            text = f"the entry on {entry} does not lead to the staging site: {problem.text}"
            if entry == name:
                raise StagingSiteUnreachable(text)
            self.report(Caution(f"The site works, but {text}"))


def select_staging_site(cluster_dir: ClusterDir) -> ClusterDir:
    """Return the settings in which the staging site is the application.  Raises RequestWrong."""
    StagingDeploy(cluster_dir, ignore_progress).refuse_without_site()
    return ClusterDir(site_files.derive_site_config(cluster_dir.config), cluster_dir.path)


async def _install_site_files(
    machines: DeployMachines, name: str, remote: RemoteHost, files: Sequence[DesiredFile]
) -> None:
    """Install these files.  If the site had different ones, it is stopped, and then deployed like a new site."""
    if await _has_files(remote, files):
        return
    machines.report(f"{name}: installing the site's settings, and the address of the copy")
    # The environment is written last, so that an interrupted installation is repeated.
    *other_files, environment = files
    for script, next_files in ((site_files.RESET, other_files), (site_files.LOAD, [environment])):
        if problem := await machines.try_step(name, RunScript(script)):
            raise DeployUnfinished(f"{name} can't set up the staging site:\n{problem.text}")
        for file in next_files:
            await remote.put(file.path, file.content, mode=file.owned.mode, owner=file.owned.owner)
    await machines.read_state()


async def _has_files(remote: RemoteHost, files: Sequence[DesiredFile]) -> bool:
    """Whether the site has exactly these files, and no further units."""
    comparison = await remote.run(
        disk_scripts.compare_digests({file.path: compute_digest(file.content) for file in files})
    )
    if comparison.out.strip():
        return False
    installed_units = (await remote.run(site_files.LIST_OWN_UNITS)).out.split()
    return set(installed_units) == {basename(file.path) for file in files if file.path.startswith(UNITS)}


async def _check_copy_login(machines: DeployMachines, name: str, copy: StagingCopyAccess) -> None:
    """Raise StagingCopyUnusable unless the site can log in to the copy from its sandbox."""
    if problem := await machines.try_step(name, RunScript(site_files.log_in_to_copy(machines.config))):
        quoted = "".join(f"\n  | {line}" for line in problem.text.splitlines())
        raise StagingCopyUnusable(
            f"the staging site on {name} can't use the copy on {copy.node}:{quoted}\n"
            f"The copy must have `app.database`. If {copy.node} has a firewall of its own, open "
            f"port {copy.staged.proxy_port} there.",
            hint="flightmode staging list",
        )
