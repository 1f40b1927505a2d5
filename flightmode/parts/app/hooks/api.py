"""Adds /releases and the relay to the runners to the nodes' API, and the application's section to /status."""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from flightmode.api.hooks import ApiHooks, ApiNode
from flightmode.api.routes.context import ApiContext, ApiPart
from flightmode.errors import RequestUnknown
from flightmode.model.cluster.member import NodeKind
from flightmode.parts.app.deploy.api.endpoints import list_refusing_routes
from flightmode.parts.app.machines.runner.routes import RunnerRoutes
from flightmode.store.signed_store import build_witness_refusal

if TYPE_CHECKING:
    from flightmode.machine.live_app_settings import AppSettingsFollower


def _start(api: ApiContext, node: ApiNode) -> ApiPart:
    from flightmode.machine.live_app_settings import AppSettingsFollower
    from flightmode.parts.app.deploy.api.status import ReleasesRecordCache, build_app_status, expect_workers
    from flightmode.parts.app.deploy.store.records import ReleaseRecords

    follower = AppSettingsFollower(node.config)
    cache = ReleasesRecordCache(ReleaseRecords(api.store, api.cluster))
    api.inbox.part_reports.append(lambda evidence: expect_workers(evidence, follower.read_settings()))
    api.inbox.part_reports.append(cache.add_to_evidence)
    relay = RunnerRoutes()
    releases = _start_release_routes(api, node, follower, relay)
    return replace(
        releases,
        routes=(*releases.routes, *relay.list_routes()),
        tasks=(cache.keep_refreshed,),
        build_status=lambda evidence: {"app": build_app_status(evidence) or None},
    )


def _start_release_routes(
    api: ApiContext, node: ApiNode, follower: AppSettingsFollower, relay: RunnerRoutes
) -> ApiPart:
    config = node.config
    if config.nodes[node.name].kind is NodeKind.WITNESS:
        return ApiPart(list_refusing_routes(build_witness_refusal))
    from flightmode.config import locations_of
    from flightmode.config.derived.app_machine_selection import app_machines
    from flightmode.config.derived.derived_values import list_database_nodes
    from flightmode.model.app.releases import ARCHIVES_DIR
    from flightmode.parts.app.deploy.api.routes import ReleaseRoutes, build_release_part, read_packing_settings
    from flightmode.parts.app.deploy.rules.orders import OrderTargets
    from flightmode.parts.app.deploy.store.archives import UploadedArchives
    from flightmode.parts.app.deploy.store.records import ReleaseRecords

    def read_targets() -> OrderTargets:
        return OrderTargets(app_machines(config), tuple(list_database_nodes(config)), follower.read_settings().workers)

    records = ReleaseRecords(api.store, api.cluster)
    archives = UploadedArchives(locations_of(config, node.name).state_dir / ARCHIVES_DIR)
    read_settings = partial(read_packing_settings, config)
    routes = ReleaseRoutes(
        records, archives, read_targets, read_settings, api.agent.wall_s, wake_runners=relay.wake_runners
    )
    return build_release_part(routes)


def _start_unused(_: ApiContext) -> ApiPart:
    text = "this node's flightmode.toml has no [app]"
    refusing_routes = list_refusing_routes(partial(RequestUnknown, text, hint="flightmode provision"))
    return ApiPart((*refusing_routes, *RunnerRoutes().list_routes()))


HOOKS = ApiHooks(_start, _start_unused)
