"""Brings the stored plan up to date with the shipped files and the orders.

Each kind of change is validated separately.  So a refused certificate holds up neither new settings nor a
drain, and HAProxy always has a configuration that it has accepted.
"""

import socket
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.errors import EntryError, HaproxyRefuses
from flightmode.model.web.entry import EntryOrders
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.haproxy import HaproxyPlan
from flightmode.parts.entry.haproxy.accepted_config import EntryStateDir
from flightmode.parts.entry.haproxy.provisioned_files import hashed_file_name, read_certificate, read_provisioned_files
from flightmode.pki import validate_site_certificate
from flightmode.pki.authority import CertificateAuthority

PLACEHOLDER: Final = "placeholder"
SITE: Final = "site"
"""The kinds of a plan's certificate: its file's name begins with one of them."""
_VALIDATES_AGAIN_S: Final = 60.0


class HaproxyPlanner:
    """Updates the plan in a state directory, whose lock the caller holds."""

    def __init__(
        self, directory: Path, state: EntryStateDir, now_s: Callable[[], float], wall_s: Callable[[], float]
    ) -> None:
        self._directory = directory
        self._state = state
        self._now_s = now_s
        self._wall_s = wall_s
        self._refused: dict[HaproxyPlan, tuple[float, str]] = {}

    async def update_plan(self, orders: EntryOrders | None) -> tuple[HaproxyPlan | None, list[str]]:
        """Return the stored plan after the update, and what was left out of it, and why."""
        try:
            plan = self._state.load_plan()
        except EntryError as wrong:
            return None, [f"{wrong.message}. Type: {wrong.hint_text}"]
        problems: list[str] = []

        async def attempt(what: str, change: Awaitable[HaproxyPlan]) -> HaproxyPlan | None:
            try:
                return await change
            except EntryError as wrong:
                problems.append(f"{what} can't be used: {wrong.message}")
            except OSError as wrong:
                problems.append(f"{what} can't be stored: {wrong}")
            return plan

        plan = await attempt("the new settings", self._apply_settings(plan))
        if plan is not None and orders is not None:
            plan = await attempt("the new orders", self._apply_orders(plan, orders))
        if plan is not None:
            plan = await attempt("the new certificate", self._apply_certificate(plan, orders))
        return plan, problems

    async def _apply_settings(self, before: HaproxyPlan | None) -> HaproxyPlan:
        shipped = read_provisioned_files(self._directory)
        settings = shipped.setup.settings
        files = dict(shipped.files)
        if before is None:
            plan = HaproxyPlan(shipped.setup, "")
        else:
            closed = _list_old_staging_names(before, settings)
            plan = replace(before, setup=shipped.setup, closed_names=closed)
            if plan == before and self._state.is_config_current(plan):
                return plan
            _check_new_ports(before.setup.settings, settings)
        if before is None or not self._state.has_file(before.certificate):
            plan = replace(plan, certificate=hashed_file_name(PLACEHOLDER, b""))
            files[plan.certificate] = _make_placeholder_cert(settings)
        return await self._validate_and_store(plan, lambda: files)

    async def _apply_orders(self, before: HaproxyPlan, orders: EntryOrders) -> HaproxyPlan:
        plan = replace(
            before,
            wishes=orders.wishes,
            wishes_revision=orders.wishes_revision,
            thumbprint=orders.thumbprint or before.thumbprint,
        )
        return plan if plan == before else await self._validate_and_store(plan, dict)

    async def _apply_certificate(self, before: HaproxyPlan, orders: EntryOrders | None) -> HaproxyPlan:
        site = before.setup.settings.site
        if site.has_own_certificate:
            pem = read_certificate(self._directory)
            domains = site.domains
        elif orders is not None and orders.pem:
            # After a domain is added, the previous certificate still serves the others.
            pem = orders.pem.encode()
            domains = ()
        else:
            return before
        plan = replace(before, certificate=hashed_file_name(SITE, pem))
        if plan == before:
            return plan
        return await self._validate_and_store(
            plan,
            lambda: {plan.certificate: validate_site_certificate.validate_and_order_pem(pem, domains, self._wall_s())},
        )

    async def _validate_and_store(self, plan: HaproxyPlan, files: Callable[[], Mapping[str, bytes]]) -> HaproxyPlan:
        """Store the plan.  One that was refused is validated again only once a minute."""
        now_s = self._now_s()
        self._refused = {
            refused: refusal for refused, refusal in self._refused.items() if now_s - refusal[0] < _VALIDATES_AGAIN_S
        }
        if plan in self._refused:
            raise HaproxyRefuses(self._refused[plan][1])
        try:
            await self._state.validate_and_store(plan, files())
        except EntryError as wrong:
            self._refused[plan] = now_s, wrong.message
            raise
        return plan


def _list_old_staging_names(before: HaproxyPlan, settings: EntrySettings) -> tuple[str, ...]:
    """A staging site's name outlives it in DNS and in browsers.  Only listing it opens it again."""
    staging = before.setup.settings.staging
    former = {*before.closed_names, *([staging.domain] if staging else [])}
    return tuple(sorted(former - {*settings.site.domains}))


def _make_placeholder_cert(settings: EntrySettings) -> bytes:
    """Make a certificate that nobody trusts, so that HAProxy can start and answer challenges."""
    leaf = CertificateAuthority.create(PLACEHOLDER).issue_peer(PLACEHOLDER, settings.site.domains)
    return leaf.certificate + leaf.key


def _check_new_ports(before: EntrySettings, settings: EntrySettings) -> None:
    """Refuse a new port on which another program listens.

    `haproxy -c` does not see that.  A reload would then refuse customers for seconds and fail,
    and the next start would fail too.
    """
    for port in sorted(_listen_ports(settings) - _listen_ports(before)):
        try:
            socket.create_connection((settings.listen or "127.0.0.1", port), timeout=1).close()
        except OSError:
            continue
        raise HaproxyRefuses(f"another program listens on port {port}")


def _listen_ports(settings: EntrySettings) -> set[int]:
    return {settings.site.http_port, settings.site.https_port, settings.site.peer_port}
