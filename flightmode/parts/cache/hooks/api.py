"""Brings the steward's report on the cache to the nodes' API."""

from flightmode.api.hooks import ApiHooks
from flightmode.api.routes.context import ApiPart
from flightmode.api.state.duty_report_cache import follow_duty_report
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.model.app.cache import DUTY, CacheReport
from flightmode.store.port import Store


async def poll_cache_report(inbox: ReportInbox, store: Store, cluster: str) -> None:
    """Keep the inbox's copy fresh until cancelled.  Without etcd it ages, and becomes unknown."""
    async for report in follow_duty_report(CacheReport, store, cluster, DUTY):
        inbox.cache = report


HOOKS = ApiHooks(lambda api, _: ApiPart(tasks=[lambda: poll_cache_report(api.inbox, api.store, api.cluster)]))
