"""Builds the steward's duties for the web entry."""

import ssl
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path

import structlog

from flightmode.agent.clock import SystemClock
from flightmode.config import Config, locations_of
from flightmode.config.derived.derive_entry_site import CA_SECRET, find_dns_zone, normalize_domain, site_of
from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import FileMissing, FileUnsafe, RecordUnreadable
from flightmode.health.preflight import PartReadiness
from flightmode.health.preflight_facts import FlightExpectations
from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_overview import PATH, EntryOverview
from flightmode.model.web.floating_address import OWN_HOOK, SECRET
from flightmode.parts.entry.certificates.acme.subprocess_client import ChildAuthority
from flightmode.parts.entry.certificates.dns_challenge import DnsChallenge
from flightmode.parts.entry.certificates.duty import CertificateDuty, Obstacle
from flightmode.parts.entry.certificates.http_challenge import HttpChallengeCheck
from flightmode.parts.entry.certificates.rules.renewal import build_subject, needs_dns_challenge
from flightmode.parts.entry.checks.rules.preflight import EntryPreflightFacts, build_entry_readiness
from flightmode.parts.entry.dns.duty import DnsWriter
from flightmode.parts.entry.dns.providers.build import build_dns_provider, build_name_server_reader, probe_dns_provider
from flightmode.parts.entry.dns.trial_duty import DnsTrial
from flightmode.parts.entry.floating.address_hook import HookProgram
from flightmode.parts.entry.floating.duty import FloatingAddressDuty
from flightmode.parts.entry.state.https_probe import HttpsProbe
from flightmode.parts.entry.state.probe_duty import EntryProbeDuty
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.rules.overview import IDLE_READ_S
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.pki.private_files import read_private_text
from flightmode.steward.duty import Duty
from flightmode.steward.hooks import AskNodes, StewardHooks, StewardSetup
from flightmode.steward.loop import StewardClocks
from flightmode.steward.probe_service_reachability import RequiredService
from flightmode.store import codec
from flightmode.store.port import Store

_log = structlog.get_logger("daemon")


def build_entry_duties(config: Config, site: EntrySite, node: str, store: Store) -> tuple[Duty, ...]:
    """Build the duties that this site needs.  The witness only probes."""
    secrets_dir = locations_of(config, node).secrets_dir
    clock = SystemClock()
    clocks = StewardClocks(clock.now_s, clock.wall_s)
    shared = EntryStateCache(EntryRecords(store, config.cluster.name), clocks)
    probe = HttpsProbe(site, partial(_load_custom_ca_roots, secrets_dir))
    prober = EntryProbeDuty(node, site, site.probed_addresses, probe, shared, clocks)

    async def close_probe() -> None:
        probe.close()

    duties = [replace(prober.duty(), close=close_probe)]
    databases = list_database_nodes(config)
    if node not in databases:
        # The other duties need a majority in etcd, and each majority has a database node.
        return tuple(duties)
    if site.ttl_s is not None:
        provider = build_dns_provider(config, secrets_dir)
        servers = partial(build_name_server_reader, config)
        duties.append(DnsWriter(node, site, provider, shared, clocks).duty(prober.has_recent_failure))
        zones = {domain: find_dns_zone(config, domain) or domain for domain in site.domains}
        trial = DnsTrial(node, zones, site.ttl_s, provider, servers, shared, clocks)
        trial.tries_addresses = node == min(databases)
        duties.append(trial.duty())
    if site.floating is not None and not site.floating.is_anycast:
        hook = HookProgram(site.floating, secrets_dir.parent / OWN_HOOK, secrets_dir / SECRET)
        duties.append(FloatingAddressDuty(node, site, hook, shared, clocks).duty(prober.has_recent_failure))
    if not site.has_own_certificate:
        duties.append(_build_certificate_duty(config, site, node, secrets_dir, shared.records, clocks))
    return tuple(duties)


def _list_required_services(config: Config, node: str) -> Iterator[RequiredService]:
    """Yield what a node needs to lead customers away from a dead entry.  The proofs only read."""
    site = site_of(config)
    secrets_dir = locations_of(config, node).secrets_dir
    if site is None or node not in list_database_nodes(config):
        return
    if site.ttl_s is not None:
        # Some providers allow few requests, so a node asks as seldom as the idle writer.
        yield RequiredService(
            "use the DNS provider", IDLE_READ_S, lambda _: probe_dns_provider(config, secrets_dir, site.domains[0])
        )
    if site.floating is not None and not site.floating.is_anycast:
        hook = HookProgram(site.floating, secrets_dir.parent / OWN_HOOK, secrets_dir / SECRET)
        yield RequiredService("move the floating address", IDLE_READ_S, lambda _: hook.check_access())


def _build_certificate_duty(
    config: Config, site: EntrySite, node: str, secrets_dir: Path, records: EntryRecords, clocks: StewardClocks
) -> Duty:
    entry = config.entry
    subject = build_subject(entry.acme_directory, site.domains)
    authority = ChildAuthority(subject, entry.acme_email, lambda: _load_custom_ca_roots(secrets_dir) or "")
    challenge = HttpChallengeCheck(site, entry.dns.name_servers, entry.dns.port, me=node)
    obstacle: Obstacle = challenge.find_obstacle
    dns = None
    if site.ttl_s is not None:
        provider = build_dns_provider(config, secrets_dir)
        servers = partial(build_name_server_reader, config)
        zones = tuple(map(normalize_domain, entry.dns.zones))
        dns = DnsChallenge(site, subject.domains, zones, provider, servers, clocks)
        obstacle = dns.find_obstacle if needs_dns_challenge(subject) else obstacle
    return CertificateDuty(records, subject, authority, obstacle, clocks, dns).duty()


def _load_custom_ca_roots(secrets_dir: Path) -> str | None:
    """Return the user's own roots.  A damaged file must not stop the steward's other work."""
    path = secrets_dir / CA_SECRET
    try:
        status = path.stat()
    except OSError:
        return None
    return _read_ca_roots_file(path, (status.st_ino, status.st_ctime_ns, status.st_size))


@lru_cache(maxsize=1)
def _read_ca_roots_file(path: Path, _version: tuple[int, int, int]) -> str | None:
    try:
        # The text around the certificates may be in any language, and `ssl` takes only ASCII.
        roots = read_private_text(path).encode("ascii", "ignore").decode()
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=roots)
    except (FileMissing, FileUnsafe, ValueError, OSError) as failure:
        _log.error("the roots for the entry can't be used", path=str(path), why=str(failure))
        return None
    return roots


def _build_duties(setup: StewardSetup) -> tuple[Duty, ...]:
    site = site_of(setup.config)
    return () if site is None else build_entry_duties(setup.config, site, setup.node, setup.store)


async def _read_readiness(ask: AskNodes, _: FlightExpectations) -> PartReadiness:
    """Look at the web entry.  It asks for no test record, which would change DNS each hour."""
    answer = await ask(PATH)
    try:
        facts = EntryPreflightFacts(None if answer is None else codec.from_data(EntryOverview, answer))
    except RecordUnreadable as wrong:
        facts = EntryPreflightFacts(None, wrong.message)
    return build_entry_readiness(facts)


HOOKS = StewardHooks(_build_duties, _list_required_services, read_readiness=_read_readiness)
