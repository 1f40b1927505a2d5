"""Adds the application's section to /status."""

from flightmode.api.hooks import ApiContext, ApiHooks, ApiNode, ApiPart


def _start(_api: ApiContext, _node: ApiNode) -> ApiPart:
    from flightmode.parts.app.api.status import build_app_status

    return ApiPart(build_status=lambda evidence: {"app": build_app_status(evidence) or None})


HOOKS = ApiHooks(_start)
