"""Brings the stored plan up to date with the shipped files and the orders.

Each kind of change is judged alone.  So a refused certificate holds up neither new settings nor a
drain, and HAProxy always has a configuration that it has accepted.
"""

import socket
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.errors import EntryError, HaproxyRefuses
from flightmode.model.entry import Orders
from flightmode.model.entry_settings import EntrySettings
from flightmode.model.haproxy import Plan
from flightmode.parts.entry.controller.shipped import name_of, read_certificate, read_shipped
from flightmode.parts.entry.controller.state_dir import StateDir
from flightmode.pki import site_certificate
from flightmode.pki.authority import Authority

PLACEHOLDER: Final = "placeholder"
SITE: Final = "site"
"""The kinds of a plan's certificate: its file's name begins with one of them."""
_JUDGES_AGAIN_S: Final = 60.0


class Planner:
    """Updates the plan in a state directory, whose lock the caller holds."""

    def __init__(
        self,
        directory: Path,
        state: StateDir,
        now_s: Callable[[], float],
        wall_s: Callable[[], float],
    ) -> None:
        self._directory, self._state = directory, state
        self._now_s, self._wall_s = now_s, wall_s
        self._refused: dict[Plan, tuple[float, str]] = {}

    async def update(self, orders: Orders | None) -> tuple[Plan | None, list[str]]:
        """Return the stored plan after the update, and what was left out of it, and why."""
        try:
            plan = self._state.plan()
        except EntryError as wrong:
            return None, [f"{wrong.message}. Type: {wrong.hint_text}"]
        problems: list[str] = []

        async def attempt(what: str, change: Awaitable[Plan]) -> Plan | None:
            try:
                return await change
            except EntryError as wrong:
                problems.append(f"{what} can't be used: {wrong.message}")
            except OSError as wrong:
                problems.append(f"{what} can't be stored: {wrong}")
            return plan

        plan = await attempt("the new settings", self._with_settings(plan))
        if plan is not None and orders is not None:
            plan = await attempt("the new orders", self._with_orders(plan, orders))
        if plan is not None:
            plan = await attempt("the new certificate", self._with_certificate(plan, orders))
        return plan, problems

    async def _with_settings(self, before: Plan | None) -> Plan:
        shipped = read_shipped(self._directory)
        settings, files = shipped.setup.settings, dict(shipped.files)
        if before is None:
            plan = Plan(shipped.setup, "")
        else:
            closed = _list_closed_names(before, settings)
            plan = replace(before, setup=shipped.setup, closed_names=closed)
            if plan == before and self._state.holds(plan):
                return plan
            _check_new_ports(before.setup.settings, settings)
        if before is None or not self._state.has(before.certificate):
            plan = replace(plan, certificate=name_of(PLACEHOLDER, b""))
            files[plan.certificate] = _placeholder(settings)
        return await self._accept(plan, lambda: files)

    async def _with_orders(self, before: Plan, orders: Orders) -> Plan:
        plan = replace(
            before,
            wishes=orders.wishes,
            wishes_revision=orders.wishes_revision,
            thumbprint=orders.thumbprint or before.thumbprint,
        )
        return plan if plan == before else await self._accept(plan, dict)

    async def _with_certificate(self, before: Plan, orders: Orders | None) -> Plan:
        site = before.setup.settings.site
        if site.has_own_certificate:
            pem, domains = read_certificate(self._directory), site.domains
        elif orders is not None and orders.pem:
            # After a domain is added, the previous certificate still serves the others.
            pem, domains = orders.pem.encode(), ()
        else:
            return before
        plan = replace(before, certificate=name_of(SITE, pem))
        if plan == before:
            return plan
        return await self._accept(
            plan, lambda: {plan.certificate: site_certificate.checked(pem, domains, self._wall_s())}
        )

    async def _accept(self, plan: Plan, files: Callable[[], Mapping[str, bytes]]) -> Plan:
        """Store the plan.  One that was refused is judged again only once a minute."""
        now_s = self._now_s()
        self._refused = {p: r for p, r in self._refused.items() if now_s - r[0] < _JUDGES_AGAIN_S}
        if plan in self._refused:
            raise HaproxyRefuses(self._refused[plan][1])
        try:
            await self._state.accept(plan, files())
        except EntryError as wrong:
            self._refused[plan] = now_s, wrong.message
            raise
        return plan


def _list_closed_names(before: Plan, settings: EntrySettings) -> tuple[str, ...]:
    """A staging site's name outlives it in DNS and in browsers.  Only listing it opens it again."""
    staging = before.setup.settings.staging
    former = {*before.closed_names, *([staging.domain] if staging else [])}
    return tuple(sorted(former - {*settings.site.domains}))


def _placeholder(settings: EntrySettings) -> bytes:
    """Make a certificate that nobody trusts, so that HAProxy can start and answer challenges."""
    leaf = Authority.create(PLACEHOLDER).issue_peer(PLACEHOLDER, settings.site.domains)
    return leaf.certificate + leaf.key


def _check_new_ports(before: EntrySettings, settings: EntrySettings) -> None:
    """Refuse a new port on which another program listens.

    `haproxy -c` does not see that.  A reload would then refuse customers for seconds and fail,
    and the next start would fail too.
    """
    for port in sorted(_ports(settings) - _ports(before)):
        try:
            socket.create_connection((settings.listen or "127.0.0.1", port), timeout=1).close()
        except OSError:
            continue
        raise HaproxyRefuses(f"another program listens on port {port}")


def _ports(settings: EntrySettings) -> set[int]:
    return {settings.site.http_port, settings.site.https_port, settings.site.peer_port}
