"""What a major upgrade asks of the machines, over SSH and through the nodes' APIs."""

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from flightmode.errors import MajorRehearsalFailed, RequestWrong
from flightmode.model.major_directory import LEFT, Obstacle
from flightmode.model.major_upgrade import PATH, Phase, Upgrade
from flightmode.model.processes import CURRENT
from flightmode.operations.backups.backup import back_up, backups_of
from flightmode.operations.checks.health import quiet
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.psql import Superuser
from flightmode.operations.clients.requests import Asking, by_operator, carry
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir, place
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.major.plan import OWN_ARCHIVE
from flightmode.operations.nodes.reinstall import host_of
from flightmode.operations.rollout.apply_config import files_only
from flightmode.parts.staging.operations.copy import machines
from flightmode.postgres.settings import member_of
from flightmode.provision.apply import LASTS_WITHIN_S, carry_out
from flightmode.provision.desired import TOML
from flightmode.provision.node_users import render_as_agent
from flightmode.provision.postgres_packages import install_step, needs_of, trial
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import Plan
from flightmode.remote.port import Remote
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
class Standing:
    """The cluster's major version, and its last upgrade."""

    major: int
    upgrade: Upgrade | None = None
    says: str = ""

    @property
    def progress(self) -> tuple[float, int]:
        """Orders the answers of several nodes, the newest last."""
        if self.upgrade is None:
            return 0.0, 0
        return self.upgrade.began_wall_s, list(Phase).index(self.upgrade.phase)


@dataclass(frozen=True, slots=True)
class Serving:
    """What the primary's PostgreSQL says about itself."""

    primary: str
    major: int
    version: str
    synchronous: list[str]


@dataclass
class Nodes:
    """The machines of one cluster.  Each method may be repeated, and raises FlightmodeError."""

    here: ClusterDir
    wait_s: float
    report: Report

    async def standing(self) -> Standing:
        """Return the newest that any node knows."""
        async with self._api() as cluster:
            answers, _ = await cluster.all(PATH)
        return max((_standing(each.body) for each in answers), key=lambda each: each.progress)

    async def obstacles_before(self, major: int) -> list[Obstacle]:
        """Return what can be found without the new version's programs.  Changes nothing."""
        try:
            rolling = files_only(self.here, wait_s=self.wait_s, report=self.report)
            plans = await rolling.plans(rolling.order(await rolling.primary()))
        except RequestWrong as unwell:
            return [Obstacle("health", unwell.message, unwell.hint_text)]
        found = [
            Obstacle("settings", f"{plan.name} has another flightmode.toml", _APPLY)
            for plan in plans
            if any(file.path == TOML for step in plan.steps for file in step.files)
        ]
        needs = needs_of(self.here.config, (self.here.config.cluster.postgres_major, major))
        async with self._databases() as remotes:
            trials = await asyncio.gather(*(trial(each, needs) for each in remotes.values()))
        return found + [
            Obstacle("packages", f"{name} {each.problem}", "then try again")
            for name, each in zip(remotes, trials, strict=True)
            if each.problem
        ]

    async def install(self, major: int) -> None:
        """Install the new version beside the old one, standbys first.  Restarts nothing."""
        needs = needs_of(self.here.config, (self.here.config.cluster.postgres_major, major))
        primary = await self._primary()
        async with self._databases() as remotes:
            for name in sorted(remotes, key=lambda name: name == primary):
                plan = Plan(name, (), (install_step(needs),))
                await carry_out([plan], remotes, NOTHING_NEW, self.report)

    async def obstacles(self, major: int) -> list[Obstacle]:
        """Return what the databases and their settings have against the new version."""
        async with self._databases() as remotes:
            said = [await self._try(each, "obstacles", n, major) for n, each in remotes.items()]
        if any(each.get("archives") for each in said):
            self.report(Caution(OWN_ARCHIVE))
        return [Obstacle(**each) for of_node in said for each in of_node["obstacles"]]

    async def back_up(self) -> None:
        """Make a backup now.  If the steward is making a full one, a small one follows it."""
        async with self._api() as cluster:
            await back_up(cluster, full=False, wait_s=LASTS_WITHIN_S, report=self.report)

    async def rehearse(self, major: int) -> tuple[int, float, tuple[str, ...]]:
        """Upgrade a copy on a standby's machine.  Return its bytes, the seconds, and its doubts."""
        primary = await self._primary()
        async with self._databases() as remotes:
            name = next(each for each in remotes if each != primary)
            self.report(f"rehearsing on {name}, with a copy from the backups")
            said = await self._try(remotes[name], "rehearse", name, major)
        for warning in (warnings := said.get("warnings", ())):
            self.report(Caution(warning))
        left = tuple(each.removeprefix(LEFT) for each in warnings if each.startswith(LEFT))
        return said["database_bytes"], said["took_s"], left

    async def ask(self, major: int, within_s: float) -> str:
        """Have the cluster begin, and return the upgrade's id."""
        async with self._api() as cluster:
            wish = Asking(PATH, {"major": major, "within_s": within_s}, self.wait_s)
            return str((await carry(cluster, wish))["id"])

    async def serving(self) -> Serving:
        """Wait until the cluster is healthy, and ask the primary's PostgreSQL itself."""
        primary = await self._primary()
        async with remotes_of(self.here, [host_of(self.here, primary)]) as remotes:
            # A session's options depend on the major, and the file names the new one by now.
            server = Superuser(place(self.here.path).config, primary, remotes[primary])
            said = await server.read("standbys", _SERVES)
        standbys = [name for name in map(member_of, said["synchronous"]) if name]
        return Serving(primary, said["major"], said["version"], standbys)

    async def old_backups(self, old_major: int) -> str | None:
        """Return the name of the old version's backups.  None until the new version has one."""
        async with self._api() as cluster:
            found = await backups_of(cluster)
        line = found["ancestry"]
        is_new = line and line[-1]["upgraded_from"] == old_major
        return str(line[-2]["stanza"]) if is_new and found["backups"] else None

    async def roll_out(self) -> int:
        """Give flightmode.toml and the units to one machine after the other.  Count the steps."""
        rolling = files_only(place(self.here.path), wait_s=self.wait_s, report=self.report)
        return await rolling.all(primary_last=False)

    def _api(self) -> Cluster:
        return by_operator(self.here, self.here.tls(None, None))

    async def _primary(self) -> str:
        return str((await quiet(self.here, self.wait_s))["writes"])

    @asynccontextmanager
    async def _databases(self) -> AsyncIterator[Mapping[str, Remote]]:
        hosts = [host_of(self.here, name) for name in machines(self.here)]
        async with remotes_of(self.here, hosts) as remotes:
            yield remotes

    async def _try(self, remote: Remote, order: str, name: str, major: int) -> dict[str, Any]:
        """Run `daemon/major_trial.py` on that node.  Raises MajorRehearsalFailed."""
        program = (f"{CURRENT}/bin/python3", "-I", "-m", "flightmode.daemon.major_trial")
        command = render_as_agent(self.here.config, (*program, order, name, str(major)))
        ran = await remote.run(command, within_s=LASTS_WITHIN_S)
        said: dict[str, Any] = {"error": ran.err.strip()[-_TAIL:], "hint": "flightmode upgrade"}
        if ran.status == 0:
            said = json.loads(ran.out.splitlines()[-1])
        if "error" in said:
            text = f"the trial on {name} failed, and the cluster runs as before: {said['error']}"
            raise MajorRehearsalFailed(text, hint=said["hint"])
        return said


def _standing(body: Mapping[str, Any]) -> Standing:
    told = body["upgrade"]
    upgrade = None if told is None else codec.from_data(Upgrade, told)
    return Standing(body["major"], upgrade, body["says"])
