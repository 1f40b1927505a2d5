"""Builds and runs the steward with its list of duties."""

import asyncio
import contextlib
import signal
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

import structlog

from flightmode import __version__
from flightmode.agent.clock import SystemClock
from flightmode.config import Config, locations_of
from flightmode.daemon.duties.alert_duties import build_alert_duties
from flightmode.daemon.duties.service_proof_duty import build_proof_duty
from flightmode.daemon.factories import build_key_reader, open_store, postgres_config
from flightmode.daemon.startup.drop_libpq_variables import drop_libpq_variables
from flightmode.daemon.startup.json_logging import log_uncaught_error
from flightmode.daemon.startup.tls_buffers import shrink_tls_buffers
from flightmode.hooks import load_hooks
from flightmode.machine.debian_load_and_updates import DebianMachine
from flightmode.machine.processes import TOML
from flightmode.model.monitoring.resource_limits import FILES_DUTY
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.limits.inodes_and_temp_files import measure_file_limits
from flightmode.process.background_tasks import start_lasting_task
from flightmode.process.systemd_watchdog import feed_watchdog
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.hooks import StewardHooks, StewardSetup
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.steward.monitors import machine_load, resource_limits
from flightmode.steward.stop_on_major_change import read_data_major, run_until_upgraded
from flightmode.store.port import Store
from flightmode.store.signed_store import SignedStore

_log = structlog.get_logger("daemon")

_WATCHDOG_S = 90
"""Long, because the steward has the lowest priority, and its restart ends a running backup."""
_LONGEST_ROUND_S = 600.0
"""A round may wait for a slow etcd once for each duty."""


def run_steward(config: Config, node: str, config_path: Path = TOML) -> None:
    """Run it until SIGTERM or SIGINT.  Raises FlightmodeError when it can't start."""
    drop_libpq_variables()
    shrink_tls_buffers()
    with contextlib.suppress(asyncio.CancelledError):
        while True:
            asyncio.run(_run_until_major_upgrade(config, node, config_path))


async def _run_until_major_upgrade(config: Config, node: str, config_path: Path) -> None:
    """Return when the data has another major version, for which the duties must be built again."""
    data_dir = locations_of(config, node).data_dir
    upgraded = partial(run_until_upgraded, data_dir, read_data_major(data_dir) or config.cluster.postgres_major)
    own, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert own is not None
    loop.set_exception_handler(log_uncaught_error)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, own.cancel)
    clock = SystemClock()
    # The agent validates the certificate.
    etcd = open_store(config, node, fast_client_context)
    store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
    duties = build_duties(config, node, store, config_path)
    _log.info("steward starting", node=node, version=__version__, duties=[d.name for d in duties])
    clocks = StewardClocks(clock.now_s, clock.wall_s)
    setup, parts = _build_setup(config, node, store, config_path), load_hooks(StewardHooks, config)
    beside = [start_lasting_task(partial(run, setup, clocks)) for each in parts if (run := each.run_beside_duties)]
    if setup.has_database:
        from flightmode.steward.disk_reserve import DiskReserveKeeper

        beside.append(start_lasting_task(DiskReserveKeeper(postgres_config(config, node)).run))
    try:
        steward = Steward(node, config.cluster.name, store, duties, clocks)
        with feed_watchdog(_WATCHDOG_S) as watchdog:
            watchdog.require_progress(lambda: steward.rounds, _LONGEST_ROUND_S)
            await upgraded(steward.run())
    finally:
        for task in beside:
            task.cancel()
            await asyncio.wait({task})
        for duty in duties:
            if duty.close is not None:
                await duty.close()
        await store.close()


def build_duties(config: Config, node: str, store: Store, config_path: Path = TOML) -> tuple[Duty, ...]:
    """Build this node's duties: those of the core, and those of the parts that flightmode.toml uses."""
    setup = _build_setup(config, node, store, config_path)
    of_parts = [hooks.build_duties for hooks in load_hooks(StewardHooks, config)]
    builders = (_build_database_duties, _build_machine_duties, *of_parts)
    others = (duty for build in builders for duty in build(setup))
    return (*build_alert_duties(config, node, store), *others, build_proof_duty(config, node, store))


def _build_setup(config: Config, node: str, store: Store, config_path: Path) -> StewardSetup:
    return StewardSetup(config, node, store, partial(postgres_config, config, node), config_path)


def _build_database_duties(setup: StewardSetup) -> Iterable[Duty]:
    if not setup.has_database:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.duties.database_duties import build_database_duties

    return build_database_duties(setup.config, setup.node, setup.store)


def _build_machine_duties(setup: StewardSetup) -> Iterator[Duty]:
    places, cluster = locations_of(setup.config, setup.node), setup.config.cluster.name
    measure = partial(
        measure_file_limits, (Path("/"), places.state_dir), places.data_dir if setup.has_database else None
    )
    measure_disk = None
    if setup.has_database:
        from flightmode.steward.monitors.table_growth import TableGrowthWatch

        measure_disk = TableGrowthWatch(postgres_config(setup.config, setup.node), SystemClock().now_s).measure
    files = resource_limits.FileLimitsDuty(cluster, setup.store, measure, measure_disk)
    yield Duty(FILES_DUTY, DutyPlacement.EVERYWHERE, resource_limits.EVERY_S, files.work)
    machine = DebianMachine(places.data_dir.parent if setup.has_database else places.state_dir)
    readings = machine_load.MachineReadingsDuty(
        setup.node, cluster, setup.store, machine, SystemClock().wall_s, setup.config.cluster.postgres_major
    )
    yield Duty(machine_load.NAME, DutyPlacement.EVERYWHERE, machine_load.EVERY_S, readings.work)
