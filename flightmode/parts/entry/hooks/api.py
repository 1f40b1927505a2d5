"""Adds the web entry to the nodes' API."""

from flightmode.api.hooks import ApiHooks, ApiNode
from flightmode.api.routes.context import ApiContext, ApiPart
from flightmode.config.derived.derive_entry_site import apply_app_pages, site_of
from flightmode.parts.entry.api.endpoint_definitions import list_unused_routes


def _start(api: ApiContext, node: ApiNode) -> ApiPart:
    from flightmode.machine.live_app_settings import AppSettingsFollower
    from flightmode.parts.entry.api.report_cache import EntryReportCache
    from flightmode.parts.entry.api.routes import build_entry_part
    from flightmode.parts.entry.state.records import EntryRecords

    site = site_of(node.config)
    assert site is not None
    entries = EntryReportCache(site, EntryRecords(api.store, api.cluster), api.agent.now_s, api.agent.wall_s)
    if node.config.app.command:
        follower = AppSettingsFollower(node.config)
        entries.read_site = lambda: apply_app_pages(site, node.config, follower.read_settings())
    return build_entry_part(api, entries, node.peer_urls, node.tls)


HOOKS = ApiHooks(_start, lambda _: ApiPart(list_unused_routes()))
