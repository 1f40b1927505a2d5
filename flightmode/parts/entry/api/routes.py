"""`/entry`: takes the web entries' reports and people's wishes, and hands out the orders."""

import uuid
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from pydantic import BaseModel, ConfigDict, Field, RootModel
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.routes import bodies
from flightmode.api.routes.status import Answer
from flightmode.api.server.auth import caller_of
from flightmode.errors import NotAllowed, RequestUnknown, RequestWrong, StoreUnknown
from flightmode.model.deeds import Deed
from flightmode.model.entry import Drain, EntryReport, Maintenance, Orders, Wishes, name_of_entry
from flightmode.model.entry_overview import EntryOverview, HeardEntry
from flightmode.parts.entry.api.reports import Entries
from flightmode.parts.entry.rules import wishes as rules
from flightmode.store import codec
from flightmode.store.deeds import read_log
from flightmode.store.port import Compare, Put

_TRIES: Final = 10


class EntryReportBody(BaseModel):
    """An entry's report.  Unknown fields are ignored, because it may be a newer release."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    report: EntryReport = Field(description="The state of its HAProxy.")


class OrdersAnswer(Answer):
    """What the entry must do."""

    orders: Orders | None = Field(description="null: this node has no fresh copy from etcd.")


class EntryAnswer(RootModel[EntryOverview]):
    """All that this node knows of the web entry."""


class DrainBody(bodies.Body):
    """The machine to drain."""

    machine: str
    app_only: bool = Field(False, description="Whether the machine's address stays in DNS.")
    is_behind: bool = Field(False, description="Whether the machine has missed a deploy.")


class UndrainBody(bodies.Body):
    """The machine that gets requests again."""

    machine: str


class MaintenanceBody(bodies.Body):
    """Whether customers get the maintenance page."""

    on: bool


class TrialBody(bodies.Body):
    """An empty object."""


class WishAccepted(Answer):
    """The request was recorded."""

    revision: int = Field(description="The revision of the wishes that include it.")
    trial: str = Field(description="The ID of the latest test of the DNS provider.")


@dataclass(frozen=True, slots=True)
class EntryRoutes:
    """Handles /entry and the paths below it."""

    known: Entries | None

    async def entry(self, _: Request) -> Response:
        return JSONResponse(codec.to_data(self._entries().overview()))

    async def hear_entry(self, request: Request) -> Response:
        report = (await bodies.read(request, EntryReportBody)).report
        name, entries = caller_of(request).name, self._entries()
        if name != name_of_entry(report.machine):
            text = f"{name} may only report about its own machine, not {report.machine[:80]!r}"
            raise NotAllowed(text, hint="flightmode provision")
        entries.hear(HeardEntry(0.0, report))
        orders = entries.orders_for(report)
        return JSONResponse({"orders": None if orders is None else codec.to_data(orders)})

    async def drain(self, request: Request) -> Response:
        body, entries = await bodies.read(request, DrainBody), self._entries()
        by = caller_of(request).name
        drain = Drain(body.machine, by, entries.wall_s(), body.app_only, body.is_behind)
        what = f"drain {body.machine}"
        return await self._wish(request, what, lambda w: rules.drain(w, drain, entries.overview()))

    async def undrain(self, request: Request) -> Response:
        machine, site = (await bodies.read(request, UndrainBody)).machine, self._entries().site
        what = f"undrain {machine}"
        return await self._wish(request, what, lambda w: rules.undrain(w, machine, site))

    async def maintenance(self, request: Request) -> Response:
        is_on = (await bodies.read(request, MaintenanceBody)).on
        wanted = Maintenance(caller_of(request).name, self._entries().wall_s()) if is_on else None
        what = f"maintenance {'on' if is_on else 'off'}"
        return await self._wish(request, what, lambda w: rules.maintain(w, wanted))

    async def try_dns(self, request: Request) -> Response:
        await bodies.read(request, TrialBody)
        if self._entries().site.ttl_s is None:
            text = "flightmode.toml names no DNS provider to test: set entry.dns.provider"
            raise RequestWrong(text, hint="flightmode check")
        trial = uuid.uuid4().hex
        return await self._wish(request, "test DNS", lambda w: replace(w, trial=trial))

    async def _wish(
        self, request: Request, what: str, change: Callable[[Wishes], Wishes]
    ) -> Response:
        """Change the wishes and extend the audit log, in one transaction.

        `change` always gets the wishes that it replaces, so two requests can't both pass a check
        that only one may pass.
        """
        entries = self._entries()
        store, cluster = entries.records.store, entries.records.cluster
        deed = Deed(caller_of(request).name, what, entries.wall_s())
        for _ in range(_TRIES):
            before = (await entries.refresh()).wishes
            after, revision = change(before.value), before.revision
            if after != before.value:
                log = await read_log(store, cluster)
                done = await store.commit(
                    (Compare(before.key, before.revision), log.unchanged),
                    (Put(before.key, codec.dump(after)), log.put(log.deeds.with_all((deed,)))),
                )
                if not done.succeeded:
                    continue
                revision = done.revision
                await entries.try_to_refresh()
            accepted = WishAccepted(revision=revision, trial=after.trial)
            return JSONResponse(accepted.model_dump(), 202)
        raise StoreUnknown("others keep changing the drains or the audit log: nothing was changed")

    def _entries(self) -> Entries:
        if self.known is None:
            text = "this node's flightmode.toml has no [entry]"
            raise RequestUnknown(text, hint="flightmode provision")
        return self.known
