"""Builds the steward's alert duties from flightmode.toml and the secrets."""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from datetime import tzinfo
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

import structlog

from flightmode.agent.clock import SystemClock
from flightmode.alert.acknowledgements import Counts, counts, deeds_in
from flightmode.alert.book import Book
from flightmode.alert.due import Plan
from flightmode.alert.links import LASTS_S, PATH, Link, signed
from flightmode.alert.requests import COPY, DUTY
from flightmode.config import locations_of
from flightmode.config.derive import api_url
from flightmode.errors import AddressWrong, FileMissing, FileUnsafe
from flightmode.model.deputy import name_of_deputy
from flightmode.model.member import OPERATOR
from flightmode.notify.addresses import HEARTBEAT_SECRET, channel, people_secret
from flightmode.notify.port import Channel
from flightmode.notify.tokens import tokens_of
from flightmode.pki import read_secret
from flightmode.pki.admissions import Admission, read_admissions
from flightmode.pki.files import private_text
from flightmode.pki.passwords import HEARTBEAT_KEY
from flightmode.pki.tls_contexts import hasty_context
from flightmode.preflight.flight import Token
from flightmode.preflight.flight_facts import Expected
from flightmode.process.guarded_path import GuardedPath
from flightmode.steward.alerts import outside_heartbeat, weekly_report
from flightmode.steward.alerts.deliver import Delivery
from flightmode.steward.alerts.evaluate import Alerting
from flightmode.steward.alerts.status_client import ApiStatusClient
from flightmode.steward.alerts.weekly_report import Judging
from flightmode.steward.duty import Duty, DutyContext, Where
from flightmode.steward.monitors import dependencies
from flightmode.steward.monitors.dependencies import Depending, Service
from flightmode.steward.monitors.domains import Domains
from flightmode.steward.monitors.websites import Websites
from flightmode.steward.web_request import Page
from flightmode.store import keys
from flightmode.store.deeds import record
from flightmode.store.port import Put, Store

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")

_LASTS_S = 15.0
_LATE_S = 600.0
"""A storage outage of up to this length raises no alert."""


def alert_duties(config: "Config", node: str, store: Store) -> tuple[Duty, ...]:
    """Build the duties for alerts, the weekly report, outside services, heartbeat and status."""
    places = locations_of(config, node)
    urls = {name: api_url(config, name) for name in config.nodes}
    client = ApiStatusClient(node, urls, hasty_context(places.tls_dir))
    copy = GuardedPath(places.state_dir, "steward") / COPY
    delivery = delivery_of(config, places.secrets_dir)
    delivery.links = links_of(config, node, places.secrets_dir)
    late_s = None if config.backup.kind is None else _LATE_S + 3 * config.backup.archive_every_s
    nodes, clock = tuple(config.nodes), SystemClock()
    one = Alerting(node, nodes, client, delivery, copy, clock.wall_s, late_s)
    one.has_jobs = bool(config.jobs)
    one.counts = counts_of(config, places.secrets_dir)
    duties, ping_url = [], read_heartbeat_url(places.secrets_dir)
    if config.people:
        work, alone = one.work, one.alone
        duty = Duty(DUTY, Where.ANYWHERE, 5.0, work, _LASTS_S, fit=one.can_deliver, alone=alone)
        duties.append(duty)

        async def upload_offline_book(context: DutyContext) -> None:
            async def put(name: str, said: bytes) -> None:
                await store.commit((), (Put(keys.report(config.cluster.name, name), said),))

            await one.upload_offline_book(context, put)

        duties.append(Duty("alerts-alone", Where.EVERYWHERE, 5.0, upload_offline_book))
        duties.append(_audit_duty(store, config.cluster.name))
        expected = Expected(
            delivery.names,
            tuple(config.dependencies),
            deputies=delivery.deputies,
            websites=tuple(config.websites),
            has_heartbeat=ping_url is not None,
            has_entry=bool(config.entry.domains),
        )

        async def tokens() -> Sequence[Token]:
            known = {key: addresses_of(key, places.secrets_dir) for key in config.people}
            return await tokens_of(config, known)

        judge = Judging(client, expected, tokens, delivery.zone, clock.wall_s).work
        duties.append(Duty(weekly_report.NAME, Where.ANYWHERE, weekly_report.EVERY_S, judge))
    duties += _of_services(config, client, clock.now_s)
    if ping_url is not None:
        speaker, every_s = one if config.people else None, config.alerts.heartbeat_every_s
        duties.append(
            outside_heartbeat.duty_of(ping_url, speaker, every_s, client.status, clock.now_s)
        )
    return (*duties, *_of_status_page(config, node))


def _of_status_page(config: "Config", node: str) -> tuple[Duty, ...]:
    if not config.status_page.bucket:
        return ()
    # Imported here, because a cluster without a status page does not need these modules.
    from flightmode.daemon.status_page_duty import status_page_duty

    return (status_page_duty(config, node),)


def _of_services(
    config: "Config", client: ApiStatusClient, now_s: Callable[[], float]
) -> Iterator[Duty]:
    """Yield the duties for [websites] and [dependencies]."""
    sites = {
        key: Page(each.url, each.status_below, each.contains)
        for key, each in config.websites.items()
    }
    if sites:
        yield Websites(sites, client.tell, now_s).duty()
    services = {
        key: Service(each.url, each.status_below, each.domain_ends)
        for key, each in config.dependencies.items()
    } | {
        key: Service(each.url, each.status_below, each.domain_ends, sites[key])
        for key, each in config.websites.items()
    }
    if services:
        work = Depending(services, Domains(config.alerts.domain_registries)).work
        yield Duty(dependencies.NAME, Where.ANYWHERE, dependencies.EVERY_S, work)


def read_heartbeat_url(secrets_dir: Path) -> str | None:
    """Return the URL of the outside heartbeat, or None if there is none."""
    try:
        return private_text(secrets_dir / HEARTBEAT_SECRET)
    except FileMissing:
        return None


def counts_of(config: "Config", secrets_dir: Path) -> Counts:
    """Return the rule for acknowledgements: they count while their author is admitted."""
    try:
        admitted = read_admissions(secrets_dir)
    except (FileMissing, FileUnsafe) as failure:
        _log.warning("can't tell who was removed and added again", why=failure.message)
        admitted = {}
    since_s = {
        name: admitted.get(key, Admission()).removed_wall_s
        for key, each in config.people.items()
        for name in (each.name or key, name_of_deputy(key))
    }
    return partial(counts, since_s | dict.fromkeys((OPERATOR, *config.nodes), 0.0))


def _audit_duty(store: Store, cluster: str) -> Duty:
    """Copy acknowledgements to the audit log.  The book forgets one when its alarm comes back."""

    async def work(context: DutyContext) -> None:
        book = await context.reports.report(Book, DUTY)
        if book is not None and (deeds := deeds_in(book)):
            await record(store, cluster, deeds)

    return Duty("acknowledgements", Where.EVERYWHERE, 20.0, work)


def links_of(config: "Config", node: str, secrets_dir: Path) -> Callable[[str, str, float], str]:
    """Return a function that makes acknowledgement links.

    They point to the API of the sending node, which is known to be alive and has its port open.
    """
    people = {key: each.name or key for key, each in config.people.items()}
    try:
        secret = read_secret(secrets_dir, HEARTBEAT_KEY)
    except FileMissing:
        return lambda *_: ""

    def link(question: str, person: str, wall_s: float) -> str:
        made = Link(question, people[person], wall_s + LASTS_S)
        return f"{api_url(config, node)}{PATH}{signed(secret, made)}"

    return link


def delivery_of(config: "Config", secrets_dir: Path) -> Delivery:
    """Build the delivery to the people in flightmode.toml."""
    people, alerts = config.people, config.alerts
    # Two clusters may have the same name, but not the same nodes.
    sender = " ".join((config.cluster.name, *(api_url(config, name) for name in config.nodes)))
    hour, _, minute = alerts.digest_at.partition(":")
    return Delivery(
        cluster=config.cluster.name,
        plan=Plan(tuple(people), alerts.escalate_after_s, alerts.repeat_every_s),
        names={key: each.name or key for key, each in people.items()},
        channels={key: tuple(channels_of(key, secrets_dir, sender)) for key in people},
        marks={key: _mark(addresses_of(key, secrets_dir)) for key in people},
        zone=_zone(alerts.time_zone),
        digest_at=(int(hour), int(minute)),
        deputies=frozenset(key for key, each in people.items() if each.deputy),
    )


def addresses_of(person: str, secrets_dir: Path) -> Sequence[str]:
    """Return a person's addresses, as written in their secrets file."""
    try:
        lines = private_text(secrets_dir / people_secret(person)).splitlines()
    except FileMissing as missing:
        _log.warning("no alert reaches this person", person=person, why=missing.message)
        return ()
    return [line for line in lines if line.strip() and not line.lstrip().startswith("#")]


def channels_of(person: str, secrets_dir: Path, sender: str = "") -> Iterator[Channel]:
    """Yield a channel for each valid address.  One mistake doesn't silence the other addresses."""
    for line in addresses_of(person, secrets_dir):
        try:
            yield channel(line, sender)
        except AddressWrong as wrong:
            _log.warning("an address can't be used", person=person, why=wrong.message)


def _mark(addresses: Sequence[str]) -> str:
    """Return a two-byte hash, which shows a change of the addresses without revealing their
    tokens."""
    return hashlib.blake2s("\n".join(addresses).encode(), digest_size=2).hexdigest()


def _zone(name: str) -> tzinfo:
    """Return the time zone, or UTC if this machine doesn't know it.

    `flightmode check` reports that.
    """
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        _log.warning("unknown time zone: using UTC", zone=name)
        return ZoneInfo("UTC")
