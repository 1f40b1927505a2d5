"""A cluster in a lab: its processes, its state in etcd, and how clients connect."""

import asyncio
import os
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Self
from urllib.parse import quote, urlencode

from flightmode.config import Config, etcd_endpoints, parse_config, policy_of
from flightmode.config.derived.derived_values import locations_of
from flightmode.config.derived.etcd_command import etcd_argv, etcd_environment, etcd_initial_cluster
from flightmode.demo.cluster.config_files import DemoClusterOptions, chown_to_node_user, node_user, write_cluster_files
from flightmode.demo.cluster.fault_runner import BootProgram, LabFaultConfig, LabFaultNode, start_runner
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.cluster.sd_notify_listener import SdNotifyListener
from flightmode.demo.lab.cpu_priority import raise_cpu_priority
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.run_commands import run_in_thread
from flightmode.errors import RehearsalFailed, StoreError
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.policy import Policy
from flightmode.model.drills.drill_fault import SOCKET_VARIABLE
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.parts.drills.fault.nftables_rules import render_isolation_rules
from flightmode.pki import client_context, read_secret
from flightmode.polling import Poll
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library
from flightmode.store import codec, keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.etcd_members import EtcdMembers
from flightmode.witness_wal.commands import send_arguments, serve_arguments
from flightmode.witness_wal.fetch import find_program

_SETTLE_S = 60.0
_POLL_S = 0.05
_LAST_LINES = 12


@dataclass(frozen=True, slots=True)
class DemoClusterState:
    """The cluster's state and members, as read from its store."""

    state: ClusterState
    members: dict[str, MemberRecord]

    @property
    def standby_name(self) -> str:
        """The database node that does not lead."""
        return next(name for name in DATABASES if name != self.state.leader)

    @property
    def is_healthy(self) -> bool:
        """Whether the leader serves, and the other node is its streaming, promotable standby."""
        leader, standby = self.members.get(self.state.leader), self.members.get(self.standby_name)
        return (
            self.state.mode is CommitMode.SYNC
            and self.state.sync == (self.standby_name,)
            and leader is not None
            and leader.run is PostgresRunState.PRIMARY
            and leader.admits_clients
            and leader.term == self.state.term
            and standby is not None
            and standby.run is PostgresRunState.STANDBY
            and standby.streaming
            and standby.term == self.state.term
        )


class DemoCluster:
    """Two database nodes and a witness in `lab`, with everything a real one has."""

    def __init__(
        self,
        lab: Lab,
        bin_dir: Path,
        *,
        timing: Mapping[str, float] = MappingProxyType({}),
        guards: Mapping[str, float] = MappingProxyType({}),
        parameters: Mapping[str, str] = MappingProxyType({}),
        tls: bool = True,
        backups: bool | str = False,
        people: Mapping[str, str] = MappingProxyType({}),
        alerts: Mapping[str, float | str] = MappingProxyType({}),
        more: str = "",
        drills: bool = False,
        wait_in_solo: bool = True,
    ) -> None:
        """Write the cluster's files; `DemoClusterOptions` explains the arguments.

        With `drills`, each node has a steward and a fault runner.  After a drill has restarted a
        node, `find_process` no longer knows its processes.
        The servers run from a copy of `bin_dir` that has the proxy's library.
        """
        self.lab, self._drills = lab, drills
        self._programs: dict[tuple[str, str], BootProgram] = {}
        self.directory = lab.scratch_dir / "cluster"
        self._toml = self.directory / "flightmode.toml"
        bin_dir = bin_dir_with_library(bin_dir)
        self._setup = DemoClusterOptions(
            bin_dir, timing, guards, parameters, tls, backups, people, alerts, more, wait_in_solo
        )
        addresses = {name: host.address for name, host in lab.hosts.items()}
        write_cluster_files(self.directory, addresses, self._setup)
        self.config: Config = parse_config(self._toml.read_text(), base=self.directory)
        self.policy: Policy = policy_of(self.config)
        self._store = self._new_store()
        self._processes: dict[tuple[str, str], asyncio.subprocess.Process] = {}

    def _new_store(self) -> EtcdStore:
        return EtcdStore(
            etcd_endpoints(self.config), client_context(self.directory / "operator", "client"), clock=time.monotonic
        )

    async def reconnect_to_new_etcd(self) -> None:
        """Reconnect after all members have lost their data.

        The old client would reject the new members' answers as stale.
        """
        await self._store.close()
        self._store = self._new_store()

    # ---------------------------------------------------------------- files

    def recreate_directory(self, name: str, room: str) -> None:
        """Recreate a node's lost `etcd` or `state` directory, empty."""
        (self.directory / name / room).mkdir(mode=0o700, exist_ok=True)
        chown_to_node_user(self.directory / name / room)

    def write_operator_toml(self) -> Path:
        """Write a flightmode.toml that uses the operator's certificate, and return its path."""
        text = self._toml.read_text().replace('"{node}/tls"', '"operator"')
        path = self.directory / "operator.toml"
        path.write_text(text.replace('"{node}/secrets"', '"operator/secrets"'))
        return path

    # ---------------------------------------------------------------- processes

    async def start(self) -> None:
        """Start all processes on all hosts, and wait until the cluster is healthy."""
        await asyncio.gather(*(self.start_host(name, first=False) for name in NODES))
        if APP in self.lab.hosts:
            await self.start_proxy()
        if self._drills:
            await self._start_fault_runner()
        # Raise the agents' priority only after they have loaded,
        # or they would stall everything else.
        await self.wait_until(lambda _: True, "the agents to begin", 3 * _SETTLE_S)
        for name in NODES:
            raise_cpu_priority(self.find_process(name, "agent").pid)
        await self.wait_until(lambda picture: picture.is_healthy, "the cluster to come up", 3 * _SETTLE_S)

    async def start_host(self, name: str, *, first: bool = True) -> None:
        """Start what systemd would start at boot: etcd, `flightmode-wal`, the fence, the agent and the steward."""
        await self.start_etcd(name)
        await self.start_wal(name)
        if name in DATABASES:
            await self.start_fence(name)
        await self.start_agent(name, first=first)
        if self._drills or self._setup.people or (self._setup.backups and name in DATABASES):
            await self.start_steward(name)

    async def start_etcd(self, name: str) -> asyncio.subprocess.Process:
        """Start only the node's etcd member, with the data that it has."""
        home, tls = self.directory / name, locations_of(self.config, name).tls_dir
        argv = [*self.drop_root_argv(), *etcd_argv(self.config, name, home / "etcd", tls)]
        argv.append(f"--initial-cluster={etcd_initial_cluster(self.config)}")
        return await self._spawn(name, "etcd", argv, first=True, env=etcd_environment(self.config, name))

    async def start_wal(self, name: str) -> asyncio.subprocess.Process:
        """Start only `flightmode-wal`: a database node's sender, or the witness's store."""
        if name in DATABASES:
            arguments = send_arguments(self.config, name)
        else:
            store = locations_of(self.config, name).witness_wal_dir
            if not store.exists():
                self.recreate_directory(name, str(store.relative_to(self.directory / name)))
            arguments = serve_arguments(self.config, name, self.config.nodes[name].host)
        argv = [*self.drop_root_argv(reads_all=True), str(find_program()), *arguments]
        return await self._spawn(name, "wal", argv, first=True)

    async def start_fence(self, name: str) -> asyncio.subprocess.Process:
        """Start only the fence.  It runs nothing until the agent asks."""
        return await self._spawn(name, "fence", self._flightmode_argv("fence", name))

    async def start_agent(self, name: str, *, first: bool = True) -> asyncio.subprocess.Process:
        """Start only the agent, as after its upgrade.  `first` gives it CPU priority."""
        argv = [*self.drop_root_argv(reads_all=True), *self._flightmode_argv("agent", name)]
        return await self._spawn(name, "agent", argv, first=first)

    async def start_steward(self, name: str) -> asyncio.subprocess.Process:
        """Start the steward, which takes backups and sends alerts."""
        argv = [*self.drop_root_argv(reads_all=True), *self._flightmode_argv("steward", name)]
        env = {SOCKET_VARIABLE: str(self.fault_socket(name))} if self._drills else None
        return await self._spawn(name, "steward", argv, env=env)

    def fault_socket(self, name: str) -> Path:
        """Where the node's fault runner listens, in a cluster with `drills`."""
        return self.directory / "faults" / f"{name}.sock"

    async def _start_fault_runner(self) -> None:
        nodes = tuple(
            LabFaultNode(
                name,
                str(self.fault_socket(name)),
                render_isolation_rules(self.config, name),
                tuple(each for (host, _), each in self._programs.items() if host == name),
            )
            for name in NODES
        )
        await start_runner(LabFaultConfig(str(self.lab.scratch_dir), nodes), self.directory / "faults")

    async def restart_agent(
        self, name: str, on_start: Callable[[int], None] = lambda pid: None
    ) -> asyncio.subprocess.Process:
        """Restart the agent as a real host does, with a stand-in doing its work meanwhile.

        `on_start` is called with each new pid.  Raises RehearsalFailed.
        """
        old = self.find_process(name, "agent")
        with SdNotifyListener(self.directory / name / "run" / "stand-in.sock") as systemd:
            argv = [*self.drop_root_argv(reads_all=True), *self._flightmode_argv("agent", name)]
            environment = {"NOTIFY_SOCKET": str(systemd.path)}
            what, argv = "stand-in", [*argv, "--stand-in"]
            stand_in = await self._spawn(name, what, argv, first=True, env=environment)
            on_start(stand_in.pid)
            await systemd.wait_for_line("READY=1", _SETTLE_S)
        old.terminate()
        await old.wait()
        new = await self.start_agent(name)
        on_start(new.pid)
        try:
            async with asyncio.timeout(_SETTLE_S):
                await stand_in.wait()
        except TimeoutError:
            raise RehearsalFailed(f"the new agent of {name} did not start") from None
        return new

    async def start_proxy(self, *, take_over: bool = False) -> asyncio.subprocess.Process:
        """Start the proxy on the application's host.

        With `take_over`, it replaces the running one.
        """
        what = [sys.executable, "-m", "flightmode.cli.main", "proxy"]
        toml = ["--config", str(self.directory / "app.toml")]
        toml += ["--take-over"] if take_over else []
        return await self._spawn(APP, "proxy", [*self.drop_root_argv(reads_all=True), *what, *toml])

    async def power_on(self, name: str) -> None:
        """Reconnect the host, and start what starts at boot."""
        await self.lab.power_on(name)
        await self.start_host(name)

    async def _spawn(
        self, name: str, what: str, argv: list[str], *, first: bool = False, env: Mapping[str, str] | None = None
    ) -> asyncio.subprocess.Process:
        log = self.directory / name / f"{what}.log"
        process = await self.lab.spawn(name, argv, log=log, env=env)
        if first:
            raise_cpu_priority(process.pid)
        self._processes[name, what] = process
        self._programs[name, what] = BootProgram(tuple(argv), str(log), (*(env or {}).items(),), first)
        return process

    def find_process(self, name: str, what: str) -> asyncio.subprocess.Process:
        """The `agent`, `fence`, `etcd` or `wal` that was last started on a node."""
        return self._processes[name, what]

    def _flightmode_argv(self, verb: str, node: str) -> list[str]:
        options = ["--config", str(self._toml), "--node", node]
        return [sys.executable, "-m", "flightmode.cli.main", verb, *options]

    def drop_root_argv(self, *, reads_all: bool = False) -> list[str]:
        """Argv that gives up root.  An agent may read all files: the checkout may be root's own."""
        if os.geteuid() != 0:
            return []
        user = node_user()
        argv = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        if reads_all:
            argv += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        return argv

    # ---------------------------------------------------------------- what it says

    async def read_state(self) -> DemoClusterState | None:
        """Read the state and the members.  Returns None if there is no state yet, or no answer."""
        prefix = keys.cluster_prefix("demo")
        try:
            snapshot = await self._store.read(prefix)
        except StoreError:
            return None
        entry = snapshot.entries.get(keys.state("demo"))
        if entry is None:
            return None
        members = (
            codec.load(MemberRecord, record.value)
            for key, record in snapshot.entries.items()
            if keys.parse_member_node("demo", key) is not None
        )
        return DemoClusterState(codec.load(ClusterState, entry.value), {m.name: m for m in members})

    async def wait_until(
        self, holds: Callable[[DemoClusterState], bool], what: str, within_s: float = _SETTLE_S
    ) -> DemoClusterState:
        """Wait until `holds` accepts the state.

        Raises RehearsalFailed, describing the last state.
        """
        picture: DemoClusterState | None = None
        async for _ in Poll(within_s, _POLL_S, late_try=False):
            picture = await self.read_state() or picture
            if picture is not None and holds(picture):
                return picture
        text = f"waited {within_s:.0f} s for {what}; {_describe_state(picture)}"
        failed = RehearsalFailed(text, hint="flightmode demo --keep")
        for name in NODES:
            failed.add_note(self._read_log_tails(name))
        raise failed

    def _read_log_tails(self, name: str) -> str:
        """Return the end of the node's logs, to help with diagnosing a failure."""
        ends = []
        for log in (self.directory / name / "agent.log", self.directory / name / "etcd.log"):
            lines = log.read_text(errors="replace").splitlines() if log.exists() else []
            ends += [f"--- {name}: {log.stem}", *lines[-_LAST_LINES:]]
        return "\n".join(ends)

    async def make_database(self) -> None:
        """Create the application's database as an operator would: locally, as the superuser."""
        picture = await self.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")
        await self.run_sql_as_superuser(picture.state.leader, "CREATE DATABASE ledger OWNER app")

    async def run_sql_as_superuser(self, name: str, *statements: str) -> None:
        """Run statements with psql on that node, as the superuser.  Raises RehearsalFailed."""
        where = locations_of(self.config, name).socket_dir
        psql = [str(self.postgres_binary.with_name("psql")), f"--host={where}", "--no-psqlrc"]
        who = ["--username=postgres", "--dbname=postgres", "--set=ON_ERROR_STOP=1"]
        said = [f"--command={each}" for each in statements]
        await run_in_thread([*self.drop_root_argv(), *psql, *who, *said])

    def conninfo(self, host: str) -> str:
        """How a client reaches the Postgres of one node, as the application's user."""
        settings = self.config.nodes[host]
        ca = self.directory / "operator" / "ca.crt"
        ssl = f"verify-full sslrootcert={ca}" if self._setup.tls else "disable"
        return (
            f"host={settings.host} port={settings.postgres_port} dbname=ledger user=app "
            f"password={self._app_password} sslmode={ssl}"
        )

    def socket_conninfo(self, host: str) -> str:
        """How a client on a node itself reaches its Postgres: by the socket, without a network."""
        where = locations_of(self.config, host).socket_dir
        port = self.config.nodes[host].postgres_port
        return f"host={where} port={port} dbname=ledger user=app password={self._app_password}"

    def proxy_conninfo(self) -> str:
        """How a client reaches the proxy, on the socket beside it."""
        where = f"host={self.directory / APP / 'run'} port={self.config.proxy.port}"
        return f"{where} dbname=ledger user=app password={self._app_password}"

    def proxy_url(self) -> str:
        """The proxy's connection string as a URL."""
        where = urlencode({"host": str(self.directory / APP / "run"), "port": self.config.proxy.port})
        return f"postgresql://app:{quote(self._app_password)}@/ledger?{where}"

    @property
    def _app_password(self) -> str:
        return read_secret(self.directory / "secrets", "app")

    def postmaster_pid(self, name: str) -> int:
        """The pid of the node's postmaster, from the file it keeps.  Raises RehearsalFailed."""
        path = locations_of(self.config, name).data_dir / "postmaster.pid"
        pid = int(path.read_text().splitlines()[0])
        if not os.path.samefile(f"/proc/{pid}/exe", self.postgres_binary):
            raise RehearsalFailed(f"process {pid} of {path} is not PostgreSQL")
        return pid

    def find_postmaster_pid(self, name: str) -> int | None:
        """Like `postmaster_pid`, but returns None if there is none or its disk is dead."""
        try:
            return self.postmaster_pid(name)
        except OSError:
            return None

    @property
    def etcd_members(self) -> EtcdMembers:
        """The membership calls of etcd, with the operator's certificate."""
        return self._store.members

    @property
    def postgres_binary(self) -> Path:
        bin_dir = self.config.postgres.bin_dir
        assert bin_dir is not None
        return bin_dir / "postgres"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the store's client.  The lab ends the processes."""
        await self._store.close()


def _describe_state(picture: DemoClusterState | None) -> str:
    """Describe the cluster's state for an error message."""
    if picture is None:
        return "etcd shows no state"
    state = picture.state
    members = "; ".join(
        f"{m.name}: {m.run}{' streaming' if m.streaming else ''}"
        f"{f', job {m.job}' if m.job else ''}{f', {m.problem}' if m.problem else ''}"
        for m in picture.members.values()
    )
    return f"term {state.term}, leader {state.leader}, {state.mode} {state.sync}; {members}"
