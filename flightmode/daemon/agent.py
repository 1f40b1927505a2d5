"""Builds and runs a node's agent and its API, with the real store, PostgreSQL and fence."""

import asyncio
import contextlib
import gc
import signal
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, cast

import structlog

from flightmode import __version__
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.clock import Clock, SystemClock
from flightmode.agent.etcd_upkeep import EtcdSpaceKeeper
from flightmode.agent.failover_readiness_survey import ReadinessSurveyor
from flightmode.agent.journal import FileJournal
from flightmode.agent.login_probe import LoginProber
from flightmode.agent.loop import Agent
from flightmode.agent.observe import NodeIdentity
from flightmode.agent.stop_notice_tracker import StopNotice
from flightmode.agent.wal_order_keeper import WalOrderKeeper
from flightmode.agent.witness_logs_ahead import WitnessTailReader
from flightmode.api.server.socket import bind
from flightmode.api.state.agent_snapshot import ApiSetup
from flightmode.config import Config, etcd_endpoints, locations_of, policy_of
from flightmode.config.derived.derived_values import NodePaths, nodes_of
from flightmode.config.derived.etcd_command import QUOTA_BYTES
from flightmode.daemon.agent_process.agent_lock import AgentLock
from flightmode.daemon.agent_process.api_supervisor import ApiSupervisor, ForwardingJournal
from flightmode.daemon.agent_process.stand_in_handover import take_over_as_agent, take_over_as_stand_in
from flightmode.daemon.factories import ConfigReloader, build_key_reader, open_store, postgres_bin_dir
from flightmode.daemon.startup.drop_libpq_variables import drop_libpq_variables
from flightmode.daemon.startup.json_logging import log_uncaught_error
from flightmode.daemon.startup.tls_buffers import shrink_tls_buffers
from flightmode.errors import FileMissing
from flightmode.fence.client import FenceClient
from flightmode.heartbeat.network import NetworkHeartbeats
from flightmode.machine.boot_id import read_boot_id
from flightmode.machine.disk_write_meter import DiskWriteMeter
from flightmode.machine.nat_listen_address import listen_address
from flightmode.model.cluster.failover_readiness_results import SecretsProgress
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.path_exists import path_exists
from flightmode.pki import check_certificate, read_secret
from flightmode.pki.password_change_log import is_renewal_open
from flightmode.pki.private_files import write_public
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.port import Postgres
from flightmode.postgres.settings import member_slot_name
from flightmode.process.background_tasks import start_lasting_task
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.process.systemd_watchdog import SystemdWatchdog, feed_watchdog
from flightmode.store.etcd_leader_placement import EtcdPlacement
from flightmode.store.etcd_maintenance import EtcdUpkeep
from flightmode.store.signed_request_guard import RequestGuard
from flightmode.witness_wal.commands import locate_secret, witness_source
from flightmode.witness_wal.fetch import check_tail, list_logs
from flightmode.witness_wal.order_files import WalSenderFiles, WitnessAddress

if TYPE_CHECKING:
    from flightmode.daemon.agent_process.adapters_by_major_version import CurrentMajor

_log = structlog.get_logger("daemon")

_MACHINE_ID = Path("/etc/machine-id")
_WATCHDOG_S = 30
"""Short, because a standby can't take over without its agent, and a restart leaves PostgreSQL running."""
_LONGEST_ROUND_S = 60.0
_LAST_LOOKS_WITHIN_S = 2.0
"""The time limit for the agent's last rounds after a stop signal, since etcd may not answer."""


Read = Callable[[], Config]
"""Reads the current flightmode.toml."""


@dataclass(frozen=True, slots=True)
class AgentSetup:
    """What an agent starts with."""

    config: Config
    node: str
    read: Read
    """Lets PostgreSQL pick up later edits of the file."""
    stands_in: bool
    """Whether it runs only while the regular agent restarts."""


def run_agent(setup: AgentSetup) -> None:
    """Run the node's agent until SIGTERM or SIGINT.  Raises FlightmodeError if it can't start."""
    drop_libpq_variables()
    shrink_tls_buffers()
    # A garbage collection delays the loop, and need not visit what has been imported.
    gc.freeze()
    with contextlib.suppress(asyncio.CancelledError):
        asyncio.run(_run_until_signal(setup))
    # Skip Python's last garbage collection: the next agent starts only when this one has exited.
    gc.freeze()


async def _run_until_signal(setup: AgentSetup) -> None:
    loop, ends = asyncio.get_running_loop(), asyncio.Event()
    loop.set_exception_handler(log_uncaught_error)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, ends.set)
    with feed_watchdog(_WATCHDOG_S) as watchdog:
        await run_agent_and_api(setup, ends, watchdog)


async def run_agent_and_api(setup: AgentSetup, ends: asyncio.Event, watchdog: SystemdWatchdog) -> None:
    """Run the agent, and its API in a child process.

    Raises CancelledError once `ends` is set.
    """
    config, node, stands_in = setup.config, setup.node, setup.stands_in
    places, policy = locations_of(config, node), policy_of(config)
    me = next(each for each in policy.nodes if each.name == node)
    clock = SystemClock()
    identity = _read_identity(me, places)
    notice = StopNotice()
    answering = ApiSupervisor(ApiSetup(config, node), notice.update_proxy_roster)
    reread = ConfigReloader(setup.read, config, node)
    async with _open_adapters(config, me, places, clock, reread, notice) as adapters, contextlib.aclosing(answering):
        with AgentLock(places.state_dir) as turn:
            wait = take_over_as_stand_in if stands_in else take_over_as_agent
            port = partial(bind, listen_address(me.host), me.api_port)
            waiting = wait(turn, adapters, policy, port, answering.prestart_process)
            listening = await _await_unless_stopped(ends, waiting)
            if listening is None:
                return
            journal = FileJournal(places.state_dir)
            telling = ForwardingJournal(journal)
            agent = Agent(identity, policy, adapters, telling)
            watchdog.require_progress(lambda: agent.view and agent.view.now_s, _LONGEST_ROUND_S)
            if adapters.postgres is not None:
                cast("CurrentMajor", adapters.postgres).state = lambda: agent.tracker.state
            _log.info("agent starting", node=node, version=__version__, stands_in=stands_in)
            try:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(_run_then_unlock(agent, turn, adapters.postgres), name="agent")
                    api = answering.serve(listening, telling, after=agent.looked)
                    serving = tasks.create_task(api, name="api")
                    await ends.wait()
                    if not stands_in and not turn.has_stand_in():
                        await _stop_api_first(serving)
                    await _renew_before_exit(agent)
                    raise asyncio.CancelledError
            finally:
                journal.close()


def _read_identity(me: ClusterNode, places: NodePaths) -> NodeIdentity:
    """Validate the certificate, for all of this node's processes.  Raises like `check_certificate`."""
    valid = check_certificate(places.tls_dir, "node")
    machine = machine_id(places.state_dir)
    # Each record in etcd has the boot's ID, so it is cut short.
    boot_id = read_boot_id()[:8]
    return NodeIdentity(me, machine, boot_id, __version__, valid.expires_wall_s, valid.authority_expires_wall_s)


async def _await_unless_stopped[T](ends: asyncio.Event, waiting: Coroutine[None, None, T]) -> T:
    """Return the result of `waiting`.  Raises CancelledError if `ends` is set first."""
    mine, told = asyncio.ensure_future(waiting), asyncio.ensure_future(ends.wait())
    try:
        await asyncio.wait((mine, told), return_when=asyncio.FIRST_COMPLETED)
        if not mine.done():
            raise asyncio.CancelledError
        return mine.result()
    finally:
        for task in (mine, told):
            task.cancel()
        await asyncio.gather(mine, told, return_exceptions=True)


async def _run_then_unlock(agent: Agent, turn: AgentLock, postgres: Postgres | None) -> None:
    """Run the agent, and then release its lock, so that the next one need not wait for the API."""
    try:
        await agent.run()
    finally:
        if postgres is not None:
            # Finish pending writes first, or they would overwrite those of the next agent.
            await postgres.close()
        turn.release()


async def _stop_api_first(serving: asyncio.Task[None]) -> None:
    """Stop the API while the agent still renews.

    Without a stand-in, this process must exit and the next one must load before the primary's
    permission ends.  The API may need 1.5 s to stop, which is a third of that time.
    """
    serving.cancel()
    await asyncio.wait({serving})


async def _renew_before_exit(agent: Agent) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_LAST_LOOKS_WITHIN_S):
            await agent.renew_before_exit()


@contextlib.asynccontextmanager
async def _open_adapters(
    config: Config, me: ClusterNode, places: NodePaths, clock: Clock, reread: ConfigReloader, notice: StopNotice
) -> AsyncIterator[AgentAdapters]:
    """Open the agent's real connections, and close them at the end.  PostgreSQL keeps running."""
    endpoints = etcd_endpoints(config)
    store, name = open_store(config, me.name, fast_client_context), config.cluster.name
    guard = RequestGuard(store, name, build_key_reader(config, me.name), me.name, clock.wall_s)
    postgres = fence = major = wal_orders = logins = None
    if me.kind is NodeKind.DATABASE:
        # A witness has little memory, and does not need these modules.
        from flightmode.daemon.agent_process.adapters_by_major_version import CurrentDirectories, CurrentMajor
        from flightmode.postgres.health.login_probe import LocalLogins

        postgres = CurrentMajor(config, me.name, reread)
        major = CurrentDirectories(postgres.config, reread, partial(postgres_bin_dir, config))
        logins = LoginProber(clock, LocalLogins(lambda: postgres.config))
        fence = FenceClient(places.fence_socket)
        wal_orders = _build_wal_order_keeper(config, places)
    refusing = start_lasting_task(guard.answer_refused_forever)
    try:
        heartbeats = _build_heartbeats(config, me, places, clock)
        nodes = dict(zip(endpoints, config.nodes, strict=True))
        placing = EtcdPlacement(store.members, nodes)
        secrets = partial(read_secrets_progress, me.kind, places.secrets_dir)
        tails = _build_tail_reader(config, me.name)
        wal_dir = places.state_dir if me.kind is NodeKind.WITNESS else places.data_dir / "pg_wal"
        wal_disk = DiskWriteMeter(wal_dir, config.provision.fsync_max_ms / 1e3)
        surveyor = ReadinessSurveyor(clock, placing, postgres, places.state_dir, secrets, tails, wal_disk)
        keeper = EtcdSpaceKeeper(EtcdUpkeep(store.members, nodes, QUOTA_BYTES), placing)
        adapters = AgentAdapters(
            clock, guard, name, postgres, fence, placing, heartbeats, surveyor, keeper, logins=logins
        )
        adapters = replace(adapters, local_wal=postgres)
        copies = None if postgres is None else postgres.build_other_copies()
        yield replace(adapters, refilling=postgres, completer=copies, notice=notice, major=major, wal_orders=wal_orders)
    finally:
        refusing.cancel()
        if postgres is not None:
            await postgres.close()
        await store.close()


def _build_tail_reader(config: Config, node: str) -> WitnessTailReader | None:
    if (source := witness_source(config, node)) is None:
        return None
    check = partial(check_tail, source, locate_secret(config, node))
    return WitnessTailReader(partial(list_logs, source), check)


def _build_wal_order_keeper(config: Config, places: NodePaths) -> WalOrderKeeper:
    addresses = {
        name: WitnessAddress(node.host, node.wal_port, member_slot_name(name)) for name, node in config.nodes.items()
    }
    return WalOrderKeeper(WalSenderFiles(places.wal_order_file, places.wal_report_file, addresses))


def read_secrets_progress(kind: NodeKind, secrets_dir: Path) -> SecretsProgress:
    """Read what this node tells the others about its secrets.  Raises FileMissing, FileUnsafe."""
    if kind is NodeKind.WITNESS:
        return SecretsProgress()
    return SecretsProgress(is_renewing=is_renewal_open(secrets_dir))


def _build_heartbeats(config: Config, me: ClusterNode, places: NodePaths, clock: Clock) -> NetworkHeartbeats | None:
    """Build the heartbeats.  Without a key there are none, and the node reports that."""
    try:
        key = read_secret(places.secrets_dir, places.heartbeat_key_file.name).encode()
    except FileMissing:
        return None
    return NetworkHeartbeats(me, nodes_of(config), key, clock.now_s, listen_address(me.host))


def machine_id(state_dir: Path, known: Path = _MACHINE_ID) -> str:
    """Return this machine's ID, which exposes two agents with one node name (machine-id(5)).

    If the machine has none (a container, an image that was never booted), one is generated and
    saved, so that a restarted agent is not mistaken for another machine's.
    """
    found = known.read_text().strip("\0 \n") if path_exists(known) else ""
    if found not in ("", "uninitialized"):
        return found
    kept = GuardedPath(state_dir, "machine-id")
    if not path_exists(kept) or not kept.read_bytes().strip(b"\0"):
        state_dir.mkdir(parents=True, exist_ok=True)
        write_public(kept, uuid.uuid4().hex)
    return kept.read_text().strip()
