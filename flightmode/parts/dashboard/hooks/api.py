"""Adds the web page to the nodes' API."""

from flightmode.api.hooks import ApiHooks
from flightmode.api.routes.context import ApiPart
from flightmode.parts.dashboard.api.node_sources import NodeSources
from flightmode.parts.dashboard.api.routes import DashboardRoutes
from flightmode.parts.dashboard.api.sources import DashboardSources
from flightmode.parts.history.hooks.api import open_record


def build_dashboard_part(sources: DashboardSources) -> ApiPart:
    return ApiPart(DashboardRoutes(sources).list_routes(), listed_before="/openapi.json")


HOOKS = ApiHooks(
    lambda api, node: build_dashboard_part(DashboardSources(api, open_record(api, node), NodeSources(node)))
)
