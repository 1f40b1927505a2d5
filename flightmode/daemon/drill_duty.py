"""Builds the steward's duty for drills."""

from functools import partial
from typing import TYPE_CHECKING

from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.config.derived_values import api_url
from flightmode.model.member import NodeKind
from flightmode.parts.drills.fault.runner_client import local_fault_client
from flightmode.parts.drills.read_schedule import read_drill_schedule
from flightmode.parts.drills.steward.duty import DrillDuty
from flightmode.parts.drills.steward.local_copy import DrillCopy
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.pki.signing_keys import refuses_unsigned
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.process.guarded_path import GuardedPath
from flightmode.steward.alerts.status_client import ApiStatusClient
from flightmode.steward.duty import Duty
from flightmode.steward.loop import StewardClocks
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config


def build_drill_duty(config: "Config", node: str, store: Store) -> Duty:
    """Build the duty.  It asks only this node's API, because the other stewards ask theirs."""
    tls, clock = fast_client_context(locations_of(config, node).tls_dir), SystemClock()
    client = ApiStatusClient(node, {node: api_url(config, node)}, tls)
    records, clocks = (DrillRecords(store, config.cluster.name), StewardClocks(clock.now_s, clock.wall_s))
    keep = DrillCopy(GuardedPath(locations_of(config, node).state_dir, "steward")).save
    conductor = partial(DrillDuty, node, records, client.ask, local_fault_client(), clocks, before_fault=keep)
    if config.nodes[node].kind is NodeKind.WITNESS:
        return conductor(is_witness=True).duty()
    secrets_dir = locations_of(config, node).secrets_dir
    conductor = partial(conductor, needs_order=partial(refuses_unsigned, secrets_dir))
    schedule = read_drill_schedule(config)
    if schedule is None:
        return conductor().duty()
    from flightmode.parts.drills.rules.schedule import find_due_request

    return conductor(partial(find_due_request, schedule)).duty()
