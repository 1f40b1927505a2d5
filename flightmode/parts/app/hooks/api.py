"""Adds the application's section to /status."""

from flightmode.api.hooks import ApiHooks, ApiNode
from flightmode.api.routes.context import ApiContext, ApiPart


def _start(api: ApiContext, node: ApiNode) -> ApiPart:
    from flightmode.machine.live_app_settings import AppSettingsFollower
    from flightmode.parts.app.api.status import build_app_status, expect_workers

    follower = AppSettingsFollower(node.config)
    api.inbox.part_reports.append(lambda evidence: expect_workers(evidence, follower.read_settings()))
    return ApiPart(build_status=lambda evidence: {"app": build_app_status(evidence) or None})


HOOKS = ApiHooks(_start)
