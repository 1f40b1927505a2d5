"""Builds and runs the steward with its list of duties."""

import asyncio
import contextlib
import signal
from functools import partial
from typing import TYPE_CHECKING

import structlog

from flightmode import __version__
from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.daemon.alert_duties import build_alert_duties
from flightmode.daemon.factories import build_key_reader, open_store, postgres_config
from flightmode.daemon.libpq_variables import drop_libpq_variables
from flightmode.daemon.resource_limit_duties import build_limit_duties
from flightmode.daemon.service_proof_duty import build_proof_duty
from flightmode.hooks import load_hooks
from flightmode.machine.debian import DebianMachine
from flightmode.model.member import NodeKind
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.hooks import StewardHooks, StewardSetup
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.steward.major_version_watch import read_data_major, run_until_upgraded
from flightmode.steward.monitors import machine_load as measuring
from flightmode.steward.monitors.machine_load import MachineReadingsDuty
from flightmode.store.port import Store
from flightmode.store.signed_store import SignedStore

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")


def run_steward(config: "Config", node: str) -> None:
    """Run it until SIGTERM or SIGINT.  Raises FlightmodeError when it can't start."""
    drop_libpq_variables()
    with contextlib.suppress(asyncio.CancelledError):
        while True:
            asyncio.run(_run_until_major_upgrade(config, node))


async def _run_until_major_upgrade(config: "Config", node: str) -> None:
    """Return when the data has another major version, for which the duties must be built again."""
    data_dir = locations_of(config, node).data_dir
    upgraded = partial(run_until_upgraded, data_dir, read_data_major(data_dir) or config.cluster.postgres_major)
    own, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert own is not None
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, own.cancel)
    clock = SystemClock()
    # Skip the certificate check:
    # the agent does it, and its library would be an eighth of this process's memory.
    etcd = open_store(config, node, fast_client_context)
    store = SignedStore(etcd, config.cluster.name, build_key_reader(config, node))
    duties = build_duties(config, node, store)
    _log.info("steward starting", node=node, version=__version__, duties=[d.name for d in duties])
    clocks = StewardClocks(clock.now_s, clock.wall_s)
    setup, parts = _build_setup(config, node, store), load_hooks(StewardHooks, config)
    beside = [asyncio.ensure_future(run(setup, clocks)) for each in parts if (run := each.run_beside_duties)]
    try:
        await upgraded(Steward(node, config.cluster.name, store, duties, clocks).run())
    finally:
        for task in beside:
            task.cancel()
            await asyncio.wait({task})
        for duty in duties:
            if duty.close is not None:
                await duty.close()
        await store.close()


def build_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    """Build this node's duties: those of the core, and those of the parts that flightmode.toml uses."""
    setup = _build_setup(config, node, store)
    return (
        *build_alert_duties(config, node, store),
        *_build_database_duties(setup),
        *build_limit_duties(config, node, store),
        *(duty for part in load_hooks(StewardHooks, config) for duty in part.build_duties(setup)),
        _build_readings_duty(config, node, store),
        build_proof_duty(config, node, store),
    )


def _build_setup(config: "Config", node: str, store: Store) -> StewardSetup:
    return StewardSetup(config, node, store, partial(postgres_config, config, node))


def _build_database_duties(setup: StewardSetup) -> tuple[Duty, ...]:
    if not setup.has_database:
        return ()
    # A witness has little memory, and does not need these modules.
    from flightmode.daemon.database_duties import build_database_duties

    return tuple(build_database_duties(setup.config, setup.node, setup.store))


def _build_readings_duty(config: "Config", node: str, store: Store) -> Duty:
    places = locations_of(config, node)
    is_witness = config.nodes[node].kind is NodeKind.WITNESS
    machine = DebianMachine(places.state_dir if is_witness else places.data_dir.parent)
    one = MachineReadingsDuty(node, config.cluster.name, store, machine, SystemClock().wall_s)
    return Duty(measuring.NAME, DutyPlacement.EVERYWHERE, measuring.EVERY_S, one.work)
