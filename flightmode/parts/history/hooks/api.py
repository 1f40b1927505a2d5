"""Adds /record to the nodes' API, and notes what changes."""

from functools import cache

from flightmode.api.hooks import ApiHooks, ApiNode
from flightmode.api.routes.context import ApiContext, ApiPart
from flightmode.config import locations_of
from flightmode.model.monitoring.history_record import FILE
from flightmode.parts.history.api.ingest_routes import RecordIngestRoutes
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.history.api.state_change_buffer import ChangeTracker
from flightmode.parts.history.recorder.reader import RecordReader


@cache
def open_record(api: ApiContext, node: ApiNode) -> RecordRoutes:
    """Return the one reader of this API, which the dashboard shares."""
    reader = RecordReader(locations_of(node.config, node.name).state_dir / FILE, node.name, api.agent.wall_s)
    return RecordRoutes(reader, ChangeTracker(node.name, api.agent, api.inbox))


def build_history_part(api: ApiContext, record: RecordRoutes) -> ApiPart:
    routes = record.list_routes() + RecordIngestRoutes(api.agent, record.changes, api.inbox).list_routes()
    return ApiPart(routes) if record.changes is None else ApiPart(routes, observe_agent=record.changes.observe_agent)


HOOKS = ApiHooks(lambda api, node: build_history_part(api, open_record(api, node)))
