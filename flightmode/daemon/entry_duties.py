"""Builds the steward's duties for the web entry."""

import ssl
from collections.abc import Iterator
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from flightmode.agent.clock import SystemClock
from flightmode.config import locations_of
from flightmode.config.derive import list_database_nodes
from flightmode.config.site import CA_SECRET, domain_of, zone_of
from flightmode.daemon.dns_provider import name_servers_of, provider_of, try_provider
from flightmode.errors import FileMissing, FileUnsafe
from flightmode.model.entry import Site
from flightmode.model.floating import OWN_HOOK, SECRET
from flightmode.parts.entry.acme.child import ChildAuthority
from flightmode.parts.entry.floating.hook import Program
from flightmode.parts.entry.rules.overview import IDLE_READ_S
from flightmode.parts.entry.rules.renewal import needs_dns, subject_of
from flightmode.parts.entry.steward.certificate import KeepCertificate, Obstacle
from flightmode.parts.entry.steward.challenge import Challenge
from flightmode.parts.entry.steward.dns_challenge import DnsChallenge
from flightmode.parts.entry.steward.floating import Mover
from flightmode.parts.entry.steward.https_probe import HttpsProbe
from flightmode.parts.entry.steward.probes import Prober
from flightmode.parts.entry.steward.records import DnsWriter
from flightmode.parts.entry.steward.shared_state import SharedState
from flightmode.parts.entry.steward.trial import DnsTrial
from flightmode.parts.entry.store.records import EntryRecords
from flightmode.pki.files import private_text
from flightmode.pki.order_keys import refuses_unsigned
from flightmode.steward.duty import Duty
from flightmode.steward.loop import Clocks
from flightmode.steward.proofs import Need
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config

_log = structlog.get_logger("daemon")


def entry_duties(config: "Config", site: Site, node: str, store: Store) -> tuple[Duty, ...]:
    """Build the duties that this site needs.  The witness only probes."""
    secrets_dir, clock = locations_of(config, node).secrets_dir, SystemClock()
    clocks = Clocks(clock.now_s, clock.wall_s)
    shared = SharedState(EntryRecords(store, config.cluster.name), clocks)
    probe = HttpsProbe(site, partial(_roots, secrets_dir))
    prober = Prober(node, site, site.probed, probe, shared, clocks)
    duties, databases = [prober.duty()], list_database_nodes(config)
    if node not in databases:
        # The other duties need a majority in etcd, and each majority has a database node.
        return tuple(duties)
    if site.ttl_s is not None:
        provider, servers = provider_of(config, secrets_dir), partial(name_servers_of, config)
        duties.append(DnsWriter(node, site, provider, shared, clocks).duty(prober.is_urgent))
        zones = {each: zone_of(config, each) or each for each in site.domains}
        trial = DnsTrial(node, zones, site.ttl_s, provider, servers, shared, clocks)
        trial.tries_addresses = node == min(databases)
        duties.append(trial.duty())
    if site.floating is not None and not site.floating.is_anycast:
        hook = Program(site.floating, secrets_dir.parent / OWN_HOOK, secrets_dir / SECRET)
        duties.append(Mover(node, site, hook, shared, clocks).duty(prober.is_urgent))
    if not site.has_own_certificate:
        duties.append(_certificate(config, site, node, secrets_dir, shared.records, clocks))
    return tuple(duties)


def list_entry_needs(config: "Config", site: Site, secrets_dir: Path) -> Iterator[Need]:
    """Yield what a node needs to lead customers away from a dead entry.  The proofs only read."""
    if site.ttl_s is not None:
        # Some providers allow few requests, so a node asks as seldom as the idle writer.
        yield Need(
            "use the DNS provider",
            IDLE_READ_S,
            lambda _: try_provider(config, secrets_dir, site.domains[0]),
        )
    if site.floating is not None and not site.floating.is_anycast:
        hook = Program(site.floating, secrets_dir.parent / OWN_HOOK, secrets_dir / SECRET)
        yield Need("move the floating address", IDLE_READ_S, lambda _: hook.probe())


def _certificate(
    config: "Config",
    site: Site,
    node: str,
    secrets_dir: Path,
    records: EntryRecords,
    clocks: Clocks,
) -> Duty:
    entry = config.entry
    subject = subject_of(entry.acme_directory, site.domains)
    authority = ChildAuthority(subject, entry.acme_email, lambda: _roots(secrets_dir) or "")
    challenge = Challenge(site, entry.dns.name_servers, entry.dns.port, me=node)
    obstacle: Obstacle = challenge.obstacle
    dns = None
    if site.ttl_s is not None:
        provider, servers = provider_of(config, secrets_dir), partial(name_servers_of, config)
        zones = tuple(map(domain_of, entry.dns.zones))
        dns = DnsChallenge(site, subject.domains, zones, provider, servers, clocks)
        obstacle = dns.find_obstacle if needs_dns(subject) else obstacle
    may_seal = partial(refuses_unsigned, secrets_dir)
    return KeepCertificate(records, subject, authority, obstacle, clocks, dns, may_seal).duty()


def _roots(secrets_dir: Path) -> str | None:
    """Return the user's own roots.  A damaged file must not stop the steward's other work."""
    path = secrets_dir / CA_SECRET
    try:
        found = path.stat()
    except OSError:
        return None
    return _read_roots(path, (found.st_ino, found.st_ctime_ns, found.st_size))


@lru_cache(maxsize=1)
def _read_roots(path: Path, _version: tuple[int, int, int]) -> str | None:
    try:
        # The text around the certificates may be in any language, and `ssl` takes only ASCII.
        roots = private_text(path).encode("ascii", "ignore").decode()
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=roots)
    except (FileMissing, FileUnsafe, ValueError, OSError) as failure:
        _log.error("the roots for the entry can't be used", path=str(path), why=str(failure))
        return None
    return roots
