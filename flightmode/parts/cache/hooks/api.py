"""Brings the steward's report on the cache to the nodes' API."""

from flightmode.api.hooks import ApiContext, ApiHooks, ApiNode, ApiPart


def _start(api: ApiContext, _: ApiNode) -> ApiPart:
    from flightmode.parts.cache.api.report import poll_cache_report

    return ApiPart(tasks=[lambda: poll_cache_report(api.inbox, api.store, api.cluster)])


HOOKS = ApiHooks(_start)
