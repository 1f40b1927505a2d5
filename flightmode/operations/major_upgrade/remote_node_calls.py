"""What a major upgrade asks of the machines, over SSH and through the nodes' APIs."""

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import MajorRehearsalFailed, RequestWrong
from flightmode.model.hosts.host_process_releases import release_python_argv
from flightmode.model.postgres.major_upgrade import PATH, MajorUpgradeRecord, UpgradePhase
from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle
from flightmode.operations.backups.list_and_request import fetch_backups, request_backup
from flightmode.operations.checks.cluster_health import wait_until_stable
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, operator_client, submit_and_wait
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.major_upgrade.downtime_and_rollback_messages import OWN_ARCHIVE
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.apply_config import config_only_rollout
from flightmode.postgres.settings import member_of_slot
from flightmode.provision.apply import LASTS_WITHIN_S, run_plans
from flightmode.provision.desired.desired_state import TOML
from flightmode.provision.packages.install_postgres_packages import install_step, required_packages, simulate_install
from flightmode.provision.packages.proxy_library_steps import rebuild_step
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import HostPlan
from flightmode.provision.steps.user_separation import render_as_agent
from flightmode.remote.port import RemoteHost
from flightmode.store import codec

_TAIL: Final = 1500
_APPLY: Final = "run `flightmode config apply`"
_SERVES: Final = """
SELECT json_build_object('major', current_setting('server_version_num')::int / 10000,
  'version', split_part(current_setting('server_version'), ' ', 1),
  'synchronous', ARRAY(SELECT application_name FROM pg_stat_replication
    WHERE NOT pg_is_in_recovery() AND state = 'streaming' AND sync_state IN ('sync', 'quorum')))
"""


@dataclass(frozen=True, slots=True)
class MajorUpgradeState:
    """The cluster's major version, and its last upgrade.

    It is not `StatusUpgrade`, which leaves the record undecoded so that a newer release's phase can't make /status
    unreadable.  Also, `upgrade --plan --json` prints exactly these fields.
    """

    major: int
    upgrade: MajorUpgradeRecord | None = None
    says: str = ""

    @property
    def recency_key(self) -> tuple[float, int]:
        """Orders the answers of several nodes, the newest last."""
        if self.upgrade is None:
            return 0.0, 0
        return self.upgrade.began_wall_s, list(UpgradePhase).index(self.upgrade.phase)


@dataclass(frozen=True, slots=True)
class PrimaryVersion:
    """What the primary's PostgreSQL says about itself."""

    primary: str
    major: int
    version: str
    synchronous: list[str]


@dataclass
class MajorUpgradeNodes:
    """The machines of one cluster.  Each method may be repeated, and raises FlightmodeError."""

    cluster_dir: ClusterDir
    wait_s: float
    report: Report

    async def fetch_upgrade_state(self) -> MajorUpgradeState:
        """Return the newest that any node knows."""
        async with self._api_client() as cluster:
            answers, _ = await cluster.get_from_all(PATH)
        return max((_parse_upgrade_state(each.body) for each in answers), key=lambda each: each.recency_key)

    async def find_early_obstacles(self, major: int) -> list[UpgradeObstacle]:
        """Return what can be found without the new version's programs.  Changes nothing."""
        try:
            rolling = config_only_rollout(self.cluster_dir, wait_s=self.wait_s, report=self.report)
            plans = await rolling.plan_machines(rolling.order_machines(await rolling.find_healthy_primary()))
        except RequestWrong as unwell:
            return [UpgradeObstacle("health", unwell.message, unwell.hint_text)]
        found = [
            UpgradeObstacle("settings", f"{plan.name} has another flightmode.toml", _APPLY)
            for plan in plans
            if any(file.path == TOML for step in plan.steps for file in step.files)
        ]
        needs = required_packages(self.cluster_dir.config, (self.cluster_dir.config.cluster.postgres_major, major))
        async with self._connect_database_nodes() as remotes:
            trials = await asyncio.gather(*(simulate_install(each, needs) for each in remotes.values()))
        return found + [
            UpgradeObstacle("packages", f"{name} {each.problem}", "then try again")
            for name, each in zip(remotes, trials, strict=True)
            if each.problem
        ]

    async def install_new_version(self, major: int) -> None:
        """Install the new version beside the old one, standbys first.  Restarts nothing."""
        config = self.cluster_dir.config
        needs = required_packages(config, (config.cluster.postgres_major, major))
        library = [rebuild_step(config, major)] if config.proxy.server_library else []
        primary = await self._wait_for_primary()
        async with self._connect_database_nodes() as remotes:
            for name in sorted(remotes, key=lambda name: name == primary):
                plan = HostPlan(name, (), (install_step(needs), *library))
                await run_plans([plan], remotes, NOTHING_NEW, self.report)

    async def find_obstacles(self, major: int) -> list[UpgradeObstacle]:
        """Return what the databases and their settings have against the new version."""
        async with self._connect_database_nodes() as remotes:
            said = [await self._run_trial_on_node(each, "obstacles", n, major) for n, each in remotes.items()]
        if any(each.get("archives") for each in said):
            self.report(Caution(OWN_ARCHIVE))
        return [UpgradeObstacle(**each) for of_node in said for each in of_node["obstacles"]]

    async def back_up(self) -> None:
        """Make a backup now.  If the steward is making a full one, a small one follows it."""
        async with self._api_client() as cluster:
            await request_backup(cluster, full=False, wait_s=LASTS_WITHIN_S, report=self.report)

    async def rehearse_upgrade(self, major: int) -> tuple[int, float, tuple[str, ...]]:
        """Upgrade a copy on a standby's machine.  Return its bytes, the seconds, and its doubts."""
        primary = await self._wait_for_primary()
        async with self._connect_database_nodes() as remotes:
            name = next(each for each in remotes if each != primary)
            self.report(f"rehearsing on {name}, with a copy from the backups")
            said = await self._run_trial_on_node(remotes[name], "rehearse", name, major)
        for warning in said.get("warnings", []):
            self.report(Caution(warning))
        left = tuple(said.get("left", ()))
        return said["database_bytes"], said["took_s"], left

    async def request_upgrade(self, major: int, within_s: float) -> str:
        """Have the cluster begin, and return the upgrade's id."""
        async with self._api_client() as cluster:
            request = OperatorRequest(PATH, {"major": major, "within_s": within_s}, self.wait_s)
            return str((await submit_and_wait(cluster, request))["id"])

    async def query_primary_version(self) -> PrimaryVersion:
        """Wait until the cluster is healthy, and ask the primary's PostgreSQL itself."""
        primary = await self._wait_for_primary()
        async with connect_to_hosts(self.cluster_dir, [load_desired_host(self.cluster_dir, primary)]) as remotes:
            # A session's options depend on the major, and the file names the new one by now.
            server = SuperuserPsql(load_cluster_dir(self.cluster_dir.path).config, primary, remotes[primary])
            said = await server.query_json("standbys", _SERVES)
        nodes = list_database_nodes(self.cluster_dir.config)
        standbys = [name for name in map(member_of_slot, said["synchronous"]) if name and name in nodes]
        return PrimaryVersion(primary, said["major"], said["version"], standbys)

    async def find_old_stanza(self, old_major: int) -> str | None:
        """Return the name of the old version's backups.  None until the new version has one."""
        async with self._api_client() as cluster:
            found = await fetch_backups(cluster)
        line = found["ancestry"]
        is_new = line and line[-1]["upgraded_from"] == old_major
        return str(line[-2]["stanza"]) if is_new and found["backups"] else None

    async def roll_out_config(self) -> int:
        """Give flightmode.toml and the units to one machine after the other.  Count the steps."""
        rolling = config_only_rollout(load_cluster_dir(self.cluster_dir.path), wait_s=self.wait_s, report=self.report)
        return await rolling.update_all(primary_last=False)

    def _api_client(self) -> ClusterClient:
        return operator_client(self.cluster_dir, self.cluster_dir.find_operator_cert(None, None))

    async def _wait_for_primary(self) -> str:
        return str((await wait_until_stable(self.cluster_dir, self.wait_s)).writes)

    @asynccontextmanager
    async def _connect_database_nodes(self) -> AsyncIterator[Mapping[str, RemoteHost]]:
        hosts = [load_desired_host(self.cluster_dir, name) for name in list_database_nodes(self.cluster_dir.config)]
        async with connect_to_hosts(self.cluster_dir, hosts) as remotes:
            yield remotes

    async def _run_trial_on_node(self, remote: RemoteHost, order: str, name: str, major: int) -> dict[str, Any]:
        """Run `daemon/major_trial.py` on that node.  Raises MajorRehearsalFailed."""
        program = release_python_argv("-I", "-m", "flightmode.daemon.major_trial")
        command = render_as_agent(self.cluster_dir.config, (*program, order, name, str(major)))
        ran = await remote.run(command, within_s=LASTS_WITHIN_S)
        said: dict[str, Any] = {"error": ran.err.strip()[-_TAIL:], "hint": "flightmode upgrade"}
        if ran.status == 0:
            said = json.loads(ran.out.splitlines()[-1])
        if "error" in said:
            text = f"the trial on {name} failed, and the cluster runs as before: {said['error']}"
            raise MajorRehearsalFailed(text, hint=said["hint"])
        return said


def _parse_upgrade_state(body: Mapping[str, Any]) -> MajorUpgradeState:
    told = body["upgrade"]
    upgrade = None if told is None else codec.from_data(MajorUpgradeRecord, told)
    return MajorUpgradeState(body["major"], upgrade, body["says"])
