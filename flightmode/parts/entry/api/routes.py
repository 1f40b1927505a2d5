"""`/entry`: takes the web entries' reports and people's requests, and hands out the orders."""

import asyncio
import ssl
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import Route
from flightmode.api.fetch_missing_proxy_reports import poll_peers
from flightmode.api.routes import bodies
from flightmode.api.routes.context import ApiContext, ApiPart
from flightmode.api.server.auth import OWNER, caller_of
from flightmode.errors import NotAllowed, RequestWrong, StoreUnknown
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.model.web.entry import (
    NEWS_WITHIN_S,
    EntryRequests,
    MachineDrain,
    MaintenanceMode,
    OrdersAnswer,
    entry_common_name,
)
from flightmode.model.web.entry_overview import HURRY_QUERY, PATH, LatestEntryReport
from flightmode.parts.entry.api import endpoint_definitions
from flightmode.parts.entry.api.endpoint_definitions import (
    DrainBody,
    EntryAnswer,
    EntryNews,
    EntryReportBody,
    EntryRequestAccepted,
    MaintenanceBody,
    TrialBody,
    UndrainBody,
)
from flightmode.parts.entry.api.metrics import collect_entry_metrics
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.api.status import entry_status
from flightmode.parts.entry.drain.rules import wishes
from flightmode.parts.entry.state.rules.site_facts import SiteFacts, site_facts_of
from flightmode.store import codec
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Compare, Put

_TRIES: Final = 10


@dataclass(frozen=True, slots=True)
class EntryRoutes:
    """Handles /entry and the paths below it."""

    entries: EntryReportCache

    def list_routes(self) -> list[Route]:
        return [
            (endpoint_definitions.GET_OVERVIEW, self.get_overview),
            (endpoint_definitions.RECEIVE_REPORT, self.receive_report),
            (endpoint_definitions.GET_NEWS, self.get_news),
            (endpoint_definitions.DRAIN, self.drain),
            (endpoint_definitions.UNDRAIN, self.undrain),
            (endpoint_definitions.SET_MAINTENANCE, self.set_maintenance),
            (endpoint_definitions.REQUEST_DNS_TRIAL, self.request_dns_trial),
        ]

    async def get_overview(self, request: Request) -> Response:
        if HURRY_QUERY in request.query_params and caller_of(request).kind in OWNER:
            self.entries.hurry_entries()
        return JSONResponse(codec.to_data(self.entries.overview()))

    async def receive_report(self, request: Request) -> Response:
        report = (await bodies.parse_body(request, EntryReportBody)).report
        name = caller_of(request).name
        if name != entry_common_name(report.machine):
            text = f"{name} may only report about its own machine, not {report.machine[:80]!r}"
            raise NotAllowed(text, hint="flightmode provision")
        self.entries.store_report(LatestEntryReport(0.0, report))
        return JSONResponse(codec.to_data(OrdersAnswer(self.entries.orders_for(report))))

    async def get_news(self, request: Request) -> Response:
        with suppress(TimeoutError):
            async with asyncio.timeout(NEWS_WITHIN_S):
                while str(self.entries.wishes_revision) == request.query_params.get("known"):
                    await self.entries.wait_for_refresh()
        return JSONResponse(EntryNews(revision=self.entries.wishes_revision).model_dump())

    async def drain(self, request: Request) -> Response:
        body = await bodies.parse_body(request, DrainBody)
        by = caller_of(request).name
        drain = MachineDrain(body.machine, by, self.entries.wall_s(), body.app_only, body.is_behind)
        what = f"drain {body.machine}"
        return await self._store_request(
            request, what, lambda before: wishes.add_drain(before, drain, self.entries.overview())
        )

    async def undrain(self, request: Request) -> Response:
        machine = (await bodies.parse_body(request, UndrainBody)).machine
        site = self.entries.site
        what = f"undrain {machine}"
        return await self._store_request(request, what, lambda before: wishes.remove_drain(before, machine, site))

    async def set_maintenance(self, request: Request) -> Response:
        is_on = (await bodies.parse_body(request, MaintenanceBody)).on
        wanted = MaintenanceMode(caller_of(request).name, self.entries.wall_s()) if is_on else None
        what = f"maintenance {'on' if is_on else 'off'}"
        return await self._store_request(request, what, lambda before: wishes.set_maintenance(before, wanted))

    async def request_dns_trial(self, request: Request) -> Response:
        await bodies.parse_body(request, TrialBody)
        if self.entries.site.ttl_s is None:
            text = "flightmode.toml names no DNS provider to test: set entry.dns.provider"
            raise RequestWrong(text, hint="flightmode check")
        trial = uuid.uuid4().hex
        return await self._store_request(request, "test DNS", lambda before: replace(before, trial=trial))

    async def _store_request(
        self, request: Request, what: str, change: Callable[[EntryRequests], EntryRequests]
    ) -> Response:
        """Change the requests and extend the audit log, in one transaction.

        `change` always gets the requests that it replaces, so two requests can't both pass a check
        that only one may pass.
        """
        store = self.entries.records.store
        cluster = self.entries.records.cluster
        audit_entry = AuditEntry(caller_of(request).name, what, self.entries.wall_s())
        for _ in range(_TRIES):
            before = (await self.entries.refresh_from_etcd()).wishes
            after = change(before.value)
            revision = before.revision
            if after != before.value:
                log = await read_audit_log(store, cluster)
                done = await store.commit(
                    (Compare(before.key, before.revision), log.unchanged),
                    (Put(before.key, codec.dump(after)), log.build_put(log.deeds.add_missing_entries((audit_entry,)))),
                )
                if not done.succeeded:
                    continue
                revision = done.revision
                await self.entries.try_to_refresh()
            accepted = EntryRequestAccepted(revision=revision, trial=after.trial)
            return JSONResponse(accepted.model_dump(), 202)
        raise StoreUnknown("others keep changing the drains or the audit log, so the request was not stored")


def build_entry_part(api: ApiContext, entries: EntryReportCache, peers: Sequence[str], tls: ssl.SSLContext) -> ApiPart:
    """Serve `entries`, keep it fresh, and add its reports to the inbox's evidence."""

    def accept(answer: EntryAnswer) -> None:
        for latest in answer.root.entries:
            entries.store_report(latest)

    api.inbox.part_reports.append(lambda evidence: replace(evidence, entry=SiteFacts(entries.overview())))
    ask_peers = partial(poll_peers, [url + PATH for url in peers], tls, EntryAnswer, entries.has_late_report, accept)
    return ApiPart(
        EntryRoutes(entries).list_routes(),
        tasks=(entries.keep_refreshed, ask_peers),
        build_status=lambda evidence: {
            "entry": None if (site := site_facts_of(evidence)) is None else entry_status(site)
        },
        collect_metrics=collect_entry_metrics,
    )
