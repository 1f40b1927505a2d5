"""An in-memory cluster that implements `Access`, for tests of commands that change machines."""

import json
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from flightmode.errors import HostUnreachable, RequestRefused, RequestWrong, StepFailed
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks.collation_change import DEPENDENT_INDEXES, LIBC_VERSION
from flightmode.operations.checks.extensions_before_switchover import UNLOADABLE
from flightmode.operations.checks.missing_locales import MISSING, SUPPORTED, USED
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import Planner
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.provision.apply import run_plans
from flightmode.provision.checks.postgres_package_check import DATABASES
from flightmode.provision.desired.desired_state import AUTHORITY, DesiredFile, DesiredHost
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE
from flightmode.provision.packages.supported_distros import SYSTEMS
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.reconcile_etcd_members import (
    HELD,
    OFFERED,
    describe_moved_nodes,
    nodes_without_member,
)
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from flightmode.store.etcd_members import EtcdMembers
from tests.unit.provision.rollout.etcd_members_setup import Members, three
from tests.unit.statuses import status_of


class Cut(Exception):
    """The operator pressed Ctrl-C here."""


@dataclass
class World:
    """A fake cluster.  It logs each event in `told`, and calls `when`, which may inject a fault."""

    writes: str | None = "ams"
    alive: set[str] = field(default_factory=lambda: {"ams", "fra", "wit"})
    members: Members = field(default_factory=three)
    debian: dict[str, str] = field(default_factory=dict)
    """Address -> version, where it is not 12."""
    held: dict[str, str] = field(default_factory=dict)
    """Each machine's output of `HELD`, which names the member that its etcd data belongs to."""
    authority: bytes = b""
    """The CA certificate that the machines trust."""
    away: set[str] = field(default_factory=set)
    broken: set[str] = field(default_factory=set)
    """The machines that answer, but whose disks are read-only."""
    build_fails: bool = False
    locales: dict[str, str | None] = field(default_factory=dict)
    """The locales of each node's databases, one a line.  None: its PostgreSQL does not answer."""
    dependent_indexes: list[str] | None = field(default_factory=list)
    """The indexes that depend on the system's collations.  None: the query fails."""
    short_of_memory: set[str] = field(default_factory=set)
    """The machines on which the check of the locales is killed."""
    port_check: str = ""
    """What each machine prints in the port check."""
    reloaded: list[tuple[str, int]] = field(default_factory=list)
    """Each node that was asked to reload, with the length of `told` at that time."""
    written: dict[str, dict[str, bytes]] = field(default_factory=dict)
    """The files that each machine has got, by their paths."""
    told: list[str] = field(default_factory=list)
    when: Callable[[str], None] = lambda _: None
    standby_lacks_slot: bool = False
    lacks_library: Collection[str] = ()
    facts: dict[str, str] = field(default_factory=dict)
    """More lines of each machine's inspection."""
    last_change: dict[str, str] = field(default_factory=dict)
    """The last change of a password that each machine has got."""

    def note(self, event: str) -> None:
        self.told.append(event)
        self.when(event)

    def cut_at(self, event: str) -> None:
        def cut(noted: str) -> None:
            if noted == event:
                self.when = lambda _: None
                raise Cut

        self.when = cut

    def started(self, name: str, number: int) -> None:
        """Mark the announced etcd member with this ID as started, by giving it a name."""
        self.members.known = tuple(
            replace(each, name=name) if each.id == number else each for each in self.members.known
        )

    @property
    def etcd_decides(self) -> bool:
        """Whether a majority of etcd's voting members is alive."""
        votes = [each.name for each in self.members.known if not each.learner]
        return 2 * len(self.alive.intersection(votes)) > len(votes)

    def _standbys(self, here: ClusterDir) -> list[str]:
        nodes = here.config.nodes.items()
        databases = [name for name, each in nodes if each.kind is NodeKind.DATABASE]
        return [name for name in databases if name in self.alive and name != self.writes]

    async def fetch_status(self, here: ClusterDir) -> Status:
        standbys = self._standbys(here)
        nodes = [
            {
                "name": name,
                "kind": each.kind.value,
                "heard": name in self.alive,
                "only_here": "",
                "streaming": name in standbys,
                "sync": name in standbys[:1],
            }
            for name, each in here.config.nodes.items()
        ]
        route = f"{self.writes} takes writes"
        state = {"sync": standbys[:1]}
        told = {"writes": self.writes, "route": route, "nodes": nodes, "state": state}
        return status_of({**told, "node": self.writes or "ams", "store_reachable": self.etcd_decides})

    async def submit_request(self, here: ClusterDir, wish: OperatorRequest) -> None:
        if wish.path == "/switchover":
            standbys = self._standbys(here)
            if not standbys:
                raise RequestRefused("no standby holds every acknowledged commit now")
            self.writes = standbys[0]
            self.note(f"{self.writes} leads")
        elif wish.path == "/reload":
            self.reloaded.append((str(wish.body["node"]), len(self.told)))

    async def require_slots_on_standby(self, here: ClusterDir) -> None:
        if self.standby_lacks_slot:
            raise RequestRefused("a logical slot would be lost")

    async def check_no_node_moved(self, here: ClusterDir, lost: Collection[str] = ()) -> None:
        known = self.members.known
        found = describe_moved_nodes(known, here.config)
        if found or nodes_without_member(known, here.config) - {*lost}:
            raise RequestWrong("; ".join(found.values()))

    @asynccontextmanager
    async def connect_to_etcd(self, here: ClusterDir, through: Sequence[str]) -> AsyncIterator[EtcdMembers]:
        self.members.asked = lambda: self.when("etcd is asked")
        before = self.members.known
        yield self.members.calls
        if self.members.known != before:
            self.note("etcd's members change")

    @asynccontextmanager
    async def connect_to_hosts(
        self, here: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AsyncIterator[Mapping[str, RemoteHost]]:
        for host in hosts:
            if host.name in self.away:
                raise HostUnreachable(f"{host.name} ({host.host}) does not answer")
        yield {host.name: Machine(self, host) for host in hosts}

    async def provision(
        self,
        here: ClusterDir,
        names: list[str],
        *,
        extra: Mapping[str, tuple[DesiredFile, ...]],
        wait_s: float,
        report: Report,
    ) -> None:
        self.note(f"provision {' '.join(names)}")
        for name, files in extra.items():
            self.held[name] = files[0].content.decode()
            for each in self.members.known:
                if each.learner:
                    self.started(name, each.id)
                    await self.members.promote(each.id)
        self.alive |= here.config.nodes.keys() & {*names}

    async def sign_records_again(self, here: ClusterDir) -> None:
        self.note("sign again")

    async def prepare_release(self, here: ClusterDir, hosts: Sequence[DesiredHost], report: Report) -> None:
        if self.build_fails:
            raise StepFailed("could not compile Flightmode")

    async def roll_out(
        self,
        here: ClusterDir,
        planner: Planner,
        *,
        lost: Collection[str],
        goes_on: Sequence[Path],
        wait_s: float,
        report: Report,
        with_app: bool = False,
        primary_last: bool = False,
    ) -> int:
        rolling = RollingUpdate(here, planner, NOTHING_NEW, wait_s=wait_s, report=report, goes_on=goes_on, lost=lost)
        steps = 0
        for name in rolling.order_machines(str(self.writes)):
            hosts = [load_desired_host(here, name)]
            async with self.connect_to_hosts(here, hosts) as remotes:
                (plan,) = await planner(hosts, remotes)
                await run_plans([plan], remotes, NOTHING_NEW, report)
            steps += len(plan.steps)
        return steps


@dataclass
class Machine:
    """A fake host on which every command succeeds, unless `world` lists the host as broken."""

    world: World
    host: DesiredHost

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        name = self.host.name
        if command == LAST_CHANGE:
            return RemoteCommandResult(0, self.world.last_change.get(name, ""), "")
        if command == HELD:
            return RemoteCommandResult(0, self.world.held.get(name, ""), "")
        if stdin == DATABASES.encode():
            return RemoteCommandResult(0, '["shop"]', "")
        if stdin == UNLOADABLE.encode():
            return RemoteCommandResult(0, '["no vector.so"]' if name in self.world.lacks_library else "[]", "")
        if command == LIBC_VERSION:
            system = SYSTEMS.get(self.world.debian.get(self.host.host, "12"))
            return RemoteCommandResult(0, f"glibc 2.{system.glibc if system else 31}\n", "")
        if stdin == DEPENDENT_INDEXES.encode():
            indexes = self.world.dependent_indexes
            return RemoteCommandResult(2 if indexes is None else 0, json.dumps(indexes), "no server")
        if stdin == USED.encode():
            used = self.world.locales.get(name, "")
            return RemoteCommandResult(2, "", "no server") if used is None else RemoteCommandResult(0, used, "")
        if command == MISSING and name in self.world.short_of_memory:
            return RemoteCommandResult(137, "", "Killed")
        if command == MISSING and stdin:
            out = subprocess.check_output(["sh", "-c", command], input=stdin)  # noqa: ASYNC221
            return RemoteCommandResult(0, out.decode(), "")
        if command == SUPPORTED:
            return RemoteCommandResult(0, "fo_FO.UTF-8 UTF-8\n" if name in self.world.locales else "", "")
        if command == OFFERED:
            return RemoteCommandResult(0, "3.4.23+dfsg-1\n", "")
        if command.startswith(f"cat {AUTHORITY}"):
            return RemoteCommandResult(0, self.world.authority.decode(), "")
        if "probes of a port check" in command:
            return RemoteCommandResult(0, self.world.port_check, "")
        if "fsync" in command:
            version = self.world.debian.get(self.host.host, "12")
            looked = f"os debian {version}\nmachine x86_64\nfree 9000 /var/lib\nfsync 1000\n"
            looked += self.world.facts.get(name, "")
            if name in self.world.alive:
                looked += "release /opt/flightmode/0.1.0\n"
            return RemoteCommandResult(0, f"{looked}clock {time.time()}\nend\n", "")
        if "mv -fT " in command and "secrets/" in command:
            self.world.note(f"{name} has new passwords")
        if name in self.world.broken and ("does not stop" in command or "step-down" in command):
            return RemoteCommandResult(1, "", "Read-only file system")
        if "step-down" in command:
            self.world.note(f"the cache leaves {name}")
        if "does not stop" in command:
            self.world.note(f"{name} is taken off")
            self.world.alive.discard(name)
        return RemoteCommandResult(0, "", "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        files = self.world.written.setdefault(self.host.name, {})
        files[path.removesuffix(".flightmode-draft")] = content
        if path.endswith("/flightmode.toml"):
            self.world.note(f"{self.host.name} hears of it")

    async def close(self) -> None:
        """There is no connection to close."""
