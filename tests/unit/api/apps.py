"""A node's API with every part, built without a flightmode.toml."""

import ssl

from starlette.applications import Starlette

from flightmode.api import app
from flightmode.api.endpoint import Route
from flightmode.api.routes.alerts import AlertSources
from flightmode.api.routes.context import ApiContext
from flightmode.api.routes.process_releases import ProcessRoutes
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.agent_snapshot import AgentStateMirror
from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.api.state.offline_alert_files import StewardFiles
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.parts.app.deploy.api.routes import ReleaseRoutes, build_release_part
from flightmode.parts.app.hooks.api import HOOKS as APP
from flightmode.parts.dashboard.api.sources import DashboardSources, ExternalSources
from flightmode.parts.dashboard.hooks.api import build_dashboard_part
from flightmode.parts.drills.api.routes import DrillApiSettings
from flightmode.parts.drills.hooks.api import build_drills_part
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.api.routes import build_entry_part
from flightmode.parts.entry.hooks.api import HOOKS as ENTRY
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.history.hooks.api import build_history_part
from flightmode.parts.jobs.hooks.api import HOOKS as JOBS
from flightmode.parts.queries.api.routes import QuerySources
from flightmode.parts.queries.hooks.api import build_queries_part
from flightmode.store.port import Store
from flightmode.store.relay_state_to_proxies import ClusterRecords
from simulator.memory.store import MemoryCluster, MemoryStore

_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def make_app(
    agent: AgentStateReader,
    store: Store,
    cluster: str,
    access: AccessControl,
    records: ClusterRecords | None = None,
    steward_files: StewardFiles | None = None,
    processes: ProcessRoutes | None = None,
    inbox: ReportInbox | None = None,
    *,
    entries: EntryReportCache | None = None,
    record: RecordRoutes | None = None,
    drills: DrillApiSettings | None = None,
    external: ExternalSources | None = None,
    queries: QuerySources | None = None,
    releases: ReleaseRoutes | None = None,
) -> Starlette:
    api = ApiContext(agent, AlertSources(store, cluster, steward_files), inbox or ReportInbox(agent.now_s))
    _add_parts(api, entries, record or RecordRoutes(), drills or DrillApiSettings(), external, queries, releases)
    routes = app.list_all_routes(api, access, records, processes or ProcessRoutes(agent.now_s, ()), None)
    return app.make_app(routes, agent, access)


def _add_parts(
    api: ApiContext,
    entries: EntryReportCache | None,
    record: RecordRoutes,
    drills: DrillApiSettings,
    external: ExternalSources | None,
    queries: QuerySources | None = None,
    releases: ReleaseRoutes | None = None,
) -> None:
    api.parts += [
        ENTRY.start_unused(api) if entries is None else build_entry_part(api, entries, (), _TLS),
        APP.start_unused(api) if releases is None else build_release_part(releases),
        JOBS.start_unused(api),
        build_drills_part(api, drills),
        build_history_part(api, record),
        build_queries_part(api, queries),
        build_dashboard_part(DashboardSources(api, record, external)),
    ]


def _list_routes() -> list[Route]:
    agent = AgentStateMirror()
    api = ApiContext(agent, AlertSources(MemoryStore(MemoryCluster()), "main"), ReportInbox(agent.now_s))
    _add_parts(api, None, RecordRoutes(), DrillApiSettings(), None)
    return app.list_all_routes(api, AccessControl(None, frozenset()), None, ProcessRoutes(agent.now_s, ()), None)


ENDPOINTS = tuple(endpoint for endpoint, _ in _list_routes())
