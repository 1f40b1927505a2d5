"""Builds the steward's duties that measure what runs out."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.daemon.factories import postgres_config
from flightmode.model.member import NodeKind
from flightmode.model.resource_limits import FILES_DUTY, LIMITS_DUTY
from flightmode.postgres.limits import inodes_and_temp_files, server
from flightmode.postgres.limits.database import DatabaseLimits
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.monitors.resource_limits import EVERY_S, DatabaseLimitsDuty, FileLimitsDuty
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config


def build_limit_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    """Build the duty `files`, and on a database node also `limits`."""
    places, has_database = locations_of(config, node), config.nodes[node].kind is NodeKind.DATABASE
    data_dir = places.data_dir if has_database else None
    measure = partial(inodes_and_temp_files.measure_file_limits, (Path("/"), places.state_dir), data_dir)
    work = FileLimitsDuty(config.cluster.name, store, measure).work
    of_files = Duty(FILES_DUTY, DutyPlacement.EVERYWHERE, EVERY_S, work)
    if not has_database:
        return (of_files,)
    local = postgres_config(config, node)
    watch = DatabaseLimitsDuty(
        partial(server.measure_server_limits, local), partial(DatabaseLimits, local), SystemClock().now_s
    )
    return of_files, Duty(LIMITS_DUTY, DutyPlacement.LEADER, EVERY_S, watch.work)
