"""The duty `dates`: looks up when the tokens and the web entry's domains expire."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

import aiohttp

from flightmode.health.reported_facts import DATES_DUTY, DatesReport, ExpiringToken
from flightmode.model.text.time_units import HOUR_S
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.monitors.domain_expiry import DomainExpiry, DomainExpiryCache, host_with_domain

_RESERVED: Final = (".test", ".example", ".invalid", ".example.com", ".example.net", ".example.org")
"""Nobody can register these (RFC 2606)."""


def build_dates_duty(
    list_tokens: Callable[[], Awaitable[Sequence[ExpiringToken]]],
    hosts: Sequence[str],
    cache: DomainExpiryCache,
    websites: Sequence[str] = (),
) -> Duty:
    """The duty `dependencies` looks up the URLs in `websites`, whose tables may state the date."""
    skipped = (*_RESERVED, *(f".{host_with_domain(url).removeprefix('www.')}" for url in websites))
    names = sorted(filter(None, (host_with_domain(f"https://{each.removeprefix('*.')}") for each in hosts)), key=len)

    async def work(context: DutyContext) -> None:
        last = await context.reports.read_report(DatesReport, DATES_DUTY) or DatesReport()
        for known in last.domains:
            cache.recall_expiry(DomainExpiry(known.source, known.ends_wall_s, known.problem, known.has_failed))
        found = list[DomainExpiry]()
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=10.0)) as session:
            for name in names:
                # Registries limit bursts, so the names of one domain share a lookup.
                if not f".{name}".endswith((*skipped, *(f".{each.domain}" for each in found))):
                    found.append(await cache.look_up_expiry(session, f"https://{name}", ""))
        domains = tuple(
            ExpiringToken(f"the domain {x.domain}", x.wall_s, x.problem, x.domain, x.has_failed) for x in found
        )
        tokens = tuple(_keep_known_date(each, last.tokens) for each in await list_tokens())
        await context.reports.publish(DatesReport(context.wall_s, tokens, domains))

    return Duty(DATES_DUTY, DutyPlacement.ANYWHERE, HOUR_S, work, lasts_s=300.0)


def _keep_known_date(token: ExpiringToken, last: Sequence[ExpiringToken]) -> ExpiringToken:
    """A failed lookup must not end an alert."""
    if not (token.problem and token.source):
        return token
    return replace(token, ends_wall_s=next((each.ends_wall_s for each in last if each.source == token.source), None))
