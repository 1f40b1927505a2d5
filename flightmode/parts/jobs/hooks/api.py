"""Adds /jobs to the nodes' API.  It also answers without jobs, because their last runs may still be stored."""

from flightmode.api.hooks import ApiContext, ApiHooks, ApiPart
from flightmode.parts.jobs.api.routes import JobRoutes


def _start(api: ApiContext) -> ApiPart:
    return ApiPart(JobRoutes(api.agent, api.alert_sources).list_routes(), listed_before="/consumers")


HOOKS = ApiHooks(lambda api, _: _start(api), _start)
