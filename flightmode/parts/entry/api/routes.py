"""`/entry`: takes the web entries' reports and people's wishes, and hands out the orders."""

import uuid
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from pydantic import BaseModel, ConfigDict, Field, RootModel
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.routes import bodies
from flightmode.api.routes.status import ApiAnswer
from flightmode.api.server.auth import caller_of
from flightmode.errors import NotAllowed, RequestUnknown, RequestWrong, StoreUnknown
from flightmode.model.audit_log import AuditEntry
from flightmode.model.entry import (
    EntryOrders,
    EntryReport,
    EntryRequests,
    MachineDrain,
    MaintenanceMode,
    entry_common_name,
)
from flightmode.model.entry_overview import EntryOverview, LatestEntryReport
from flightmode.parts.entry.api.report_cache import EntryReportCache
from flightmode.parts.entry.rules import drain_requests
from flightmode.store import codec
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Compare, Put

_TRIES: Final = 10


class EntryReportBody(BaseModel):
    """An entry's report.  Unknown fields are ignored, because it may be a newer release."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    report: EntryReport = Field(description="The state of its HAProxy.")


class OrdersAnswer(ApiAnswer):
    """What the entry must do."""

    orders: EntryOrders | None = Field(description="null: this node has no fresh copy from etcd.")


class EntryAnswer(RootModel[EntryOverview]):
    """All that this node knows of the web entry."""


class DrainBody(bodies.StrictBody):
    """The machine to drain."""

    machine: str
    app_only: bool = Field(False, description="Whether the machine's address stays in DNS.")
    is_behind: bool = Field(False, description="Whether the machine has missed a deploy.")


class UndrainBody(bodies.StrictBody):
    """The machine that gets requests again."""

    machine: str


class MaintenanceBody(bodies.StrictBody):
    """Whether customers get the maintenance page."""

    on: bool


class TrialBody(bodies.StrictBody):
    """An empty object."""


class WishAccepted(ApiAnswer):
    """The request was recorded."""

    revision: int = Field(description="The revision of the wishes that include it.")
    trial: str = Field(description="The ID of the latest test of the DNS provider.")


@dataclass(frozen=True, slots=True)
class EntryRoutes:
    """Handles /entry and the paths below it."""

    known: EntryReportCache | None

    async def entry(self, _: Request) -> Response:
        return JSONResponse(codec.to_data(self._require_report_cache().overview()))

    async def hear_entry(self, request: Request) -> Response:
        report = (await bodies.parse_body(request, EntryReportBody)).report
        name, entries = caller_of(request).name, self._require_report_cache()
        if name != entry_common_name(report.machine):
            text = f"{name} may only report about its own machine, not {report.machine[:80]!r}"
            raise NotAllowed(text, hint="flightmode provision")
        entries.store_report(LatestEntryReport(0.0, report))
        orders = entries.orders_for(report)
        return JSONResponse({"orders": None if orders is None else codec.to_data(orders)})

    async def drain(self, request: Request) -> Response:
        body, entries = await bodies.parse_body(request, DrainBody), self._require_report_cache()
        by = caller_of(request).name
        drain = MachineDrain(body.machine, by, entries.wall_s(), body.app_only, body.is_behind)
        what = f"drain {body.machine}"
        return await self._store_request(
            request, what, lambda w: drain_requests.add_drain(w, drain, entries.overview())
        )

    async def undrain(self, request: Request) -> Response:
        machine, site = ((await bodies.parse_body(request, UndrainBody)).machine, self._require_report_cache().site)
        what = f"undrain {machine}"
        return await self._store_request(request, what, lambda w: drain_requests.remove_drain(w, machine, site))

    async def maintenance(self, request: Request) -> Response:
        is_on = (await bodies.parse_body(request, MaintenanceBody)).on
        wanted = MaintenanceMode(caller_of(request).name, self._require_report_cache().wall_s()) if is_on else None
        what = f"maintenance {'on' if is_on else 'off'}"
        return await self._store_request(request, what, lambda w: drain_requests.set_maintenance(w, wanted))

    async def try_dns(self, request: Request) -> Response:
        await bodies.parse_body(request, TrialBody)
        if self._require_report_cache().site.ttl_s is None:
            text = "flightmode.toml names no DNS provider to test: set entry.dns.provider"
            raise RequestWrong(text, hint="flightmode check")
        trial = uuid.uuid4().hex
        return await self._store_request(request, "test DNS", lambda w: replace(w, trial=trial))

    async def _store_request(
        self, request: Request, what: str, change: Callable[[EntryRequests], EntryRequests]
    ) -> Response:
        """Change the wishes and extend the audit log, in one transaction.

        `change` always gets the wishes that it replaces, so two requests can't both pass a check
        that only one may pass.
        """
        entries = self._require_report_cache()
        store, cluster = entries.records.store, entries.records.cluster
        deed = AuditEntry(caller_of(request).name, what, entries.wall_s())
        for _ in range(_TRIES):
            before = (await entries.refresh_from_etcd()).wishes
            after, revision = change(before.value), before.revision
            if after != before.value:
                log = await read_audit_log(store, cluster)
                done = await store.commit(
                    (Compare(before.key, before.revision), log.unchanged),
                    (Put(before.key, codec.dump(after)), log.build_put(log.deeds.add_missing_entries((deed,)))),
                )
                if not done.succeeded:
                    continue
                revision = done.revision
                await entries.try_to_refresh()
            accepted = WishAccepted(revision=revision, trial=after.trial)
            return JSONResponse(accepted.model_dump(), 202)
        raise StoreUnknown("others keep changing the drains or the audit log: nothing was changed")

    def _require_report_cache(self) -> EntryReportCache:
        if self.known is None:
            text = "this node's flightmode.toml has no [entry]"
            raise RequestUnknown(text, hint="flightmode provision")
        return self.known
