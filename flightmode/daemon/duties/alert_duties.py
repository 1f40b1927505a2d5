"""Builds the steward's alert duties from flightmode.toml and the secrets."""

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import tzinfo
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

import structlog

from flightmode.agent.clock import SystemClock
from flightmode.alerts.channels.build_channels import build_channel, list_expiring_tokens
from flightmode.alerts.channels.port import NotificationChannel
from flightmode.alerts.delivery import AlertDelivery
from flightmode.alerts.duty import AlertsDuty
from flightmode.alerts.heartbeat import build_heartbeat_duty
from flightmode.alerts.hourly_preflight import PREFLIGHT_EVERY_S, WEEK_DUTY, WeeklyReportDuty
from flightmode.alerts.rules.acks import (
    LINK_LIFETIME_S,
    LINK_PATH,
    AckLink,
    AckValidator,
    is_valid_acknowledgement,
    list_ack_audit_entries,
    sign_link,
)
from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.expectations import read_expectations
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.alerts.secret_names import HEARTBEAT_SECRET, addresses_secret_name
from flightmode.alerts.status_client import ApiStatusClient
from flightmode.config import Config, locations_of
from flightmode.config.derived.derived_values import api_url
from flightmode.errors import AddressWrong, FileMissing, FileUnsafe
from flightmode.health.reported_facts import ExpiringToken
from flightmode.hooks import load_hooks
from flightmode.model.cluster.member import OPERATOR
from flightmode.model.hosts.deputy_certificate_names import deputy_common_name
from flightmode.pki import read_secret
from flightmode.pki.deputy_certificate_allowlist import DeputyAdmission, read_admissions
from flightmode.pki.passwords import HEARTBEAT_KEY
from flightmode.pki.private_files import read_private_text
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.hooks import StewardHooks
from flightmode.steward.monitors import external_services
from flightmode.steward.monitors.app_updates import build_app_updates_duty
from flightmode.steward.monitors.domain_expiry import DomainExpiryCache
from flightmode.steward.monitors.expiry_dates import build_dates_duty
from flightmode.steward.monitors.external_services import DependenciesDuty, MonitoredService
from flightmode.steward.monitors.websites import WebsiteMonitor
from flightmode.steward.website_probe import MonitoredPage
from flightmode.store import keys
from flightmode.store.alert_requests import ALERTS_DUTY, BOOK_COPY_FILE
from flightmode.store.audit_log import append_audit_entries
from flightmode.store.port import Put, Store
from flightmode.store.stored_reports import read_node_proofs

_log = structlog.get_logger("daemon")

_LASTS_S = 15.0


def build_alert_duties(config: Config, node: str, store: Store) -> tuple[Duty, ...]:
    """Build the duties for alerts, the weekly report, outside services and the heartbeat."""
    places = locations_of(config, node)
    urls = {name: api_url(config, name) for name in config.nodes}
    client = ApiStatusClient(node, urls, fast_client_context(places.tls_dir))
    copy = GuardedPath(places.state_dir, "steward") / BOOK_COPY_FILE
    delivery = build_delivery(config, places.secrets_dir)
    delivery.make_ack_link = build_ack_link_maker(config, node, places.secrets_dir)
    ping_url = read_heartbeat_url(places.secrets_dir)
    delivery.plan = replace(delivery.plan, has_heartbeat=ping_url is not None)
    expected = read_expectations(config, has_heartbeat=ping_url is not None)
    nodes, clock = tuple(config.nodes), SystemClock()
    one = AlertsDuty(
        node, nodes, client, delivery, copy, clock.wall_s, expected.pace, requires_backups=expected.requires_backups
    )
    parts = load_hooks(StewardHooks, config)
    one.sources = [source for each in parts for source in each.build_alert_sources(config, copy.parent)]
    one.is_valid_ack = build_ack_validator(config, places.secrets_dir)

    async def tokens() -> Sequence[ExpiringToken]:
        known = {key: read_alert_addresses(key, places.secrets_dir) for key in config.people}
        return await list_expiring_tokens(config, known)

    duties = []
    if config.people:
        work, alone = one.work, one.work_without_etcd
        duty = Duty(ALERTS_DUTY, DutyPlacement.ANYWHERE, 5.0, work, _LASTS_S, fit=one.can_deliver, alone=alone)
        duties.append(duty)

        async def sync_offline_state(context: DutyContext) -> None:
            async def put(name: str, said: bytes) -> None:
                await store.commit((), (Put(keys.duty_report(config.cluster.name, name), said),))

            await one.sync_offline_state(context, put)

        duties.append(Duty("alerts-alone", DutyPlacement.EVERYWHERE, 5.0, sync_offline_state))
        duties.append(_build_audit_duty(store, config.cluster.name))
        readers = [each.read_readiness for each in parts if each.read_readiness is not None]
        judge = WeeklyReportDuty(client, expected, tokens, delivery.zone, clock.wall_s, readers).work
        duties.append(Duty(WEEK_DUTY, DutyPlacement.ANYWHERE, PREFLIGHT_EVERY_S, judge))
    duties += _build_monitor_duties(config, client, clock.now_s)
    # It also runs without any date, so that its report forgets the settings that were removed.
    cache, sites = DomainExpiryCache(config.alerts.domain_registries), [x.url for x in config.websites.values()]
    duties.append(build_dates_duty(tokens, config.entry.domains, cache, sites))
    duties.append(build_app_updates_duty(tuple(config.provision.apps), client.get_from_all))
    if ping_url is not None:
        speaker, every_s = one if config.people else None, config.alerts.heartbeat_every_s
        sources = [source for each in parts for source in each.build_alert_sources(config, None)]
        proofs = partial(read_node_proofs, store, config.cluster.name)
        duties.append(build_heartbeat_duty(ping_url, speaker, every_s, client.status, clock.now_s, sources, proofs))
    return tuple(duties)


def _build_monitor_duties(config: Config, client: ApiStatusClient, now_s: Callable[[], float]) -> Iterator[Duty]:
    """Yield the duties for [websites] and [dependencies]."""
    sites = {key: MonitoredPage(each.url, each.status_below, each.contains) for key, each in config.websites.items()}
    if sites:
        yield WebsiteMonitor(sites, client.post_to_all, now_s).build_duty()
    if services := list_monitored_services(config, sites):
        work = DependenciesDuty(services, DomainExpiryCache(config.alerts.domain_registries)).work
        yield Duty(external_services.NAME, DutyPlacement.ANYWHERE, external_services.EVERY_S, work)


def list_monitored_services(config: Config, sites: Mapping[str, MonitoredPage]) -> dict[str, MonitoredService]:
    """Return [dependencies] and [websites] by their keys.  `sites` has the page of each website."""
    renewed_domains = config.entry.domains if config.entry.certificate == "acme" else ()
    endpoints = [(domain, config.entry.https_port) for domain in renewed_domains]
    return {
        key: MonitoredService(each.url, each.status_below, each.domain_ends)
        for key, each in config.dependencies.items()
    } | {
        key: MonitoredService(
            each.url, each.status_below, each.domain_ends, sites[key], each.certificate_renews, endpoints
        )
        for key, each in config.websites.items()
    }


def read_heartbeat_url(secrets_dir: Path) -> str | None:
    """Return the URL of the outside heartbeat, or None if there is none."""
    try:
        return read_private_text(secrets_dir / HEARTBEAT_SECRET)
    except FileMissing:
        return None


def build_ack_validator(config: Config, secrets_dir: Path) -> AckValidator:
    """Return the rule for acknowledgements: they count while their author is admitted."""
    try:
        admitted = read_admissions(secrets_dir)
    except (FileMissing, FileUnsafe) as failure:
        _log.warning("can't tell who was removed and added again", why=failure.message)
        admitted = {}
    since_s = {
        name: admitted.get(key, DeputyAdmission()).removed_wall_s
        for key, each in config.people.items()
        for name in (each.name or key, deputy_common_name(key))
    }
    return partial(is_valid_acknowledgement, since_s | dict.fromkeys((OPERATOR, *config.nodes), 0.0))


def _build_audit_duty(store: Store, cluster: str) -> Duty:
    """Copy acknowledgements to the audit log.  The book forgets one when its alarm comes back."""

    async def work(context: DutyContext) -> None:
        book = await context.reports.read_report(AlertBook, ALERTS_DUTY)
        if book is not None and (entries := list_ack_audit_entries(book)):
            await append_audit_entries(store, cluster, entries)

    return Duty("acknowledgements", DutyPlacement.EVERYWHERE, 20.0, work)


def build_ack_link_maker(config: Config, node: str, secrets_dir: Path) -> Callable[[str, str, float], str]:
    """Return a function that makes acknowledgement links.

    They point to the API of the sending node, which is known to be alive and has its port open.
    """
    people = {key: each.name or key for key, each in config.people.items()}
    try:
        secret = read_secret(secrets_dir, HEARTBEAT_KEY)
    except FileMissing:
        return lambda *_: ""

    def link(question: str, person: str, wall_s: float) -> str:
        made = AckLink(question, people[person], wall_s + LINK_LIFETIME_S)
        return f"{api_url(config, node)}{LINK_PATH}{sign_link(secret, made)}"

    return link


def build_delivery(config: Config, secrets_dir: Path) -> AlertDelivery:
    """Build the delivery to the people in flightmode.toml."""
    people, alerts = config.people, config.alerts
    # Two clusters may have the same name, but not the same nodes.
    sender = " ".join((config.cluster.name, *(api_url(config, name) for name in config.nodes)))
    hour, _, minute = alerts.digest_at.partition(":")
    return AlertDelivery(
        cluster=config.cluster.name,
        plan=EscalationPlan(tuple(people), alerts.escalate_after_s, alerts.repeat_every_s),
        names={key: each.name or key for key, each in people.items()},
        channels={key: tuple(build_alert_channels(key, secrets_dir, sender)) for key in people},
        fingerprints={key: _hash_addresses(read_alert_addresses(key, secrets_dir)) for key in people},
        zone=_load_time_zone(alerts.time_zone),
        digest_at=(int(hour), int(minute)),
        deputies=frozenset(key for key, each in people.items() if each.deputy),
    )


def read_alert_addresses(person: str, secrets_dir: Path) -> Sequence[str]:
    """Return a person's addresses, as written in their secrets file."""
    try:
        lines = read_private_text(secrets_dir / addresses_secret_name(person)).splitlines()
    except FileMissing as missing:
        _log.warning("no alert reaches this person", person=person, why=missing.message)
        return ()
    return [line for line in lines if line.strip() and not line.lstrip().startswith("#")]


def build_alert_channels(person: str, secrets_dir: Path, sender: str = "") -> Iterator[NotificationChannel]:
    """Yield a channel for each valid address.  One mistake doesn't silence the other addresses."""
    for line in read_alert_addresses(person, secrets_dir):
        try:
            yield build_channel(line, sender)
        except AddressWrong as wrong:
            _log.warning("an address can't be used", person=person, why=wrong.message)


def _hash_addresses(addresses: Sequence[str]) -> str:
    """Return a two-byte hash, which shows a change of the addresses without revealing their
    tokens."""
    return hashlib.blake2s("\n".join(addresses).encode(), digest_size=2).hexdigest()


def _load_time_zone(name: str) -> tzinfo:
    """Return the time zone, or UTC if this machine doesn't know it.

    `flightmode check` reports that.
    """
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        _log.warning("unknown time zone: using UTC", zone=name)
        return ZoneInfo("UTC")
