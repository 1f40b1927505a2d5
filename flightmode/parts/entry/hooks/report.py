"""The web entry's lines in `preflight`, `why` and `land`."""

from flightmode.config import Config
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.health.preflight import PartReadiness
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.hooks import ReportHooks
from flightmode.operations.local.progress_events import Report
from flightmode.parts.entry.checks.preflight_facts import collect_entry_facts
from flightmode.parts.entry.checks.rules.preflight import build_entry_readiness
from flightmode.parts.entry.state.node_requests import fetch_address_changes


async def _test_readiness(cluster: ClusterClient, config: Config, report: Report) -> PartReadiness:
    return build_entry_readiness(await collect_entry_facts(cluster, list_database_nodes(config), report))


HOOKS = ReportHooks(test_readiness=_test_readiness, fetch_changes=fetch_address_changes)
