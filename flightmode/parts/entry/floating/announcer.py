"""Announces the anycast address while this machine's entry should get customers."""

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.errors import HookFailed
from flightmode.model.web.entry import EntryMachine, EntryReport, EntryRequests, EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.floating_address import OWN_HOOK, SECRET
from flightmode.parts.entry.floating.address_hook import AddressHook, HookProgram, Verb
from flightmode.parts.entry.floating.rules.holder import should_announce
from flightmode.process.background_tasks import start_reported_task

EVERY_S: Final = 9.0
"""The call is repeated with every second report: a restart of BIRD withdraws the route."""


def load_anycast_hook(settings: EntrySettings, directory: Path) -> AddressHook | None:
    """Return the hook of the entry that has its settings in `directory`, if it uses anycast."""
    floating = settings.site.floating
    if floating is None or not floating.is_anycast:
        return None
    return HookProgram(floating, directory / OWN_HOOK, directory / SECRET)


class AnycastAnnouncer:
    """Calls the hook beside the controller's loop, so that a slow hook delays no report."""

    def __init__(self, hook: AddressHook, now_s: Callable[[], float], wake: Callable[[], None]) -> None:
        """`wake` is called when there is news for the report."""
        self._hook = hook
        self._now_s = now_s
        self._wake = wake
        self._gone_s: float | None = None
        self._verb: Verb | None = None
        self._called_s = -math.inf
        self._outcome: tuple[bool | None, str] = None, ""
        self.call: asyncio.Task[None] | None = None

    def update_route(self, report: EntryReport, site: EntrySite, requests: EntryRequests) -> EntryReport:
        """Start a call if one is due, and add the route's state to the report."""
        verb = self._choose_hook_verb(report, site, requests)
        is_due = verb != self._verb or self._now_s() - self._called_s >= EVERY_S
        if verb is not None and is_due and (self.call is None or self.call.done()):
            if verb != self._verb:
                self._outcome = None, self._outcome[1]
            self._verb = verb
            self._called_s = self._now_s()
            machine = next(listed for listed in site.machines if listed.name == report.machine)
            self.call = start_reported_task(self._call_hook(verb, machine))
        return replace(report, announces=self._outcome[0], hook_problem=self._outcome[1])

    def _choose_hook_verb(self, report: EntryReport, site: EntrySite, requests: EntryRequests) -> Verb | None:
        """None leaves the route as it is: one missed answer of HAProxy proves nothing."""
        if site.floating is None:
            return None
        if report.is_running:
            self._gone_s = None
            announces = should_announce(report.machine, site.machines, requests)
            return "announce" if announces else "withdraw"
        if self._gone_s is None:
            # Its unit may have withdrawn the route, so announce again as soon as it is back.
            self._gone_s = self._now_s()
            self._verb = None
        return "withdraw" if self._now_s() - self._gone_s >= site.floating.after_s else None

    async def _call_hook(self, verb: Verb, machine: EntryMachine) -> None:
        before = self._outcome
        try:
            await self._hook(verb, machine)
        except HookFailed as failure:
            self._outcome = None, failure.message
        else:
            self._outcome = verb == "announce", ""
        if self._outcome != before:
            self._wake()
