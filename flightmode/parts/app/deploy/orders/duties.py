"""Builds a database node's two duties for orders."""

from typing import Final

from flightmode.agent.clock import SystemClock
from flightmode.alerts.status_client import ApiStatusClient
from flightmode.config import locations_of
from flightmode.config.derived.derived_values import api_url
from flightmode.model.app.releases import ARCHIVES_DIR, CHECKS_DUTY, DUTY
from flightmode.parts.app.deploy.orders.checks_duty import ReleaseChecksDuty
from flightmode.parts.app.deploy.orders.conductor_duty import ConductorDuty
from flightmode.parts.app.deploy.store.archives import UploadedArchives
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.process.python_module import module_argv
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.hooks import StewardSetup
from flightmode.steward.loop import StewardClocks

_CONDUCTOR: Final = "flightmode.daemon.release_conductor"
_EVERY_S: Final = 4.0


def build_release_duties(setup: StewardSetup) -> tuple[Duty, ...]:
    """Return the duty that runs conductors, and the one that orders catch-ups and trials."""
    config = setup.config
    node = setup.node
    locations = locations_of(config, node)
    records = ReleaseRecords(setup.store, config.cluster.name)

    clock = SystemClock()
    archives = UploadedArchives(locations.state_dir / ARCHIVES_DIR)
    command = (*module_argv(_CONDUCTOR), "--config", str(setup.config_path), "--node", node)
    conductors = ConductorDuty(node, records, archives, command, StewardClocks(clock.now_s, clock.wall_s))

    client = ApiStatusClient(node, {node: api_url(config, node)}, fast_client_context(locations.tls_dir))
    checks = ReleaseChecksDuty(config, records, client.ask)
    return (
        Duty(DUTY, DutyPlacement.EVERYWHERE, _EVERY_S, conductors.work),
        Duty(CHECKS_DUTY, DutyPlacement.LEADER, _EVERY_S, checks.work),
    )
