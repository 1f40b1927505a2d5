"""Derives the site and its machines from [entry]."""

from collections.abc import Iterable
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_address, ip_network
from typing import Final, Protocol

from flightmode.config.schema import Config
from flightmode.model.cluster.member import NodeKind
from flightmode.model.web import cloudflare
from flightmode.model.web.entry import EntryMachine, EntrySite, is_wildcard, longest_matching_zone, strip_wildcard
from flightmode.model.web.floating_address import FloatingSettings

DNS_SECRET: Final = "dns"
"""The credentials for the DNS provider.  Each database node has them, because any may write."""
CA_SECRET: Final = "entry-ca"
"""Roots that nodes trust besides the system's, for the ACME authority and for their probes."""
CERTIFICATE_SECRET: Final = "entry-certificate"
"""The user's own certificate.  Only the entries get it."""
_PUBLISH_S: Final = 60
"""What Route 53 and Linode state.  A server of RFC 2136 has a change when it answers."""


class AppPages(Protocol):
    """The keys of [app] that name pages of the site."""

    @property
    def health_path(self) -> str | None: ...
    @property
    def check_path(self) -> str | None: ...
    @property
    def static(self) -> Iterable[str]: ...


def site_of(config: Config) -> EntrySite | None:
    """Return the site of a valid configuration, or None if it has no entry."""
    entry = config.entry
    if not entry.domains:
        return None
    staging = normalize_domain(config.app.staging.domain)
    site = EntrySite(
        (*map(normalize_domain, entry.domains), *([staging] if staging else [])),
        tuple(_build_entry_machine(config, name) for name in entry_machines(config)),
        port=entry.port,
        health_status=entry.health_status,
        http_port=entry.http_port,
        https_port=entry.https_port,
        peer_port=entry.peer_port,
        timeout_s=entry.timeout_s,
        retry_after_s=entry.retry_after_s,
        after_s=entry.after_s,
        has_own_certificate=entry.certificate == "own",
        trusted_proxies=list_trusted_networks(config),
        ttl_s=entry.dns.ttl_s if entry.dns.provider else None,
        floating=floating_address_of(config),
        publish_s=0 if entry.dns.provider in ("", "rfc2136") else _PUBLISH_S,
        has_access_log=entry.access_log,
        staging_domain=staging,
        connections_per_client=entry.connections_per_client,
        has_scheduler=entry.overload_protection,
        app_threads=entry.app_threads or 0,
    )
    return apply_app_pages(site, config, config.app)


def apply_app_pages(site: EntrySite, config: Config, app: AppPages) -> EntrySite:
    """Return the site with the pages of `app`, which may be newer than `config`."""
    path = health_check_path(config, app)
    return replace(site, health_path=path, has_health_page=app.check_path is None, static=tuple(app.static))


def health_check_path(config: Config, app: AppPages | None = None) -> str:
    """Return the application's health page, or the ordinary page that stands in for it."""
    pages = app or config.app
    return pages.check_path or pages.health_path or config.entry.health_path


def floating_address_of(config: Config) -> FloatingSettings | None:
    """Return the site's floating or anycast address, if it has one."""
    table = config.entry.floating
    if table.hook is None:
        return None
    address, is_anycast = str(ip_address(table.address)), table.anycast or table.hook == "bird"
    return FloatingSettings(address, table.hook, is_anycast, table.after_s, table.within_s, table.api_url)


def entry_machines(config: Config) -> tuple[str, ...]:
    """Return the names of the machines that have an entry."""
    return candidate_app_machines(config) if config.entry.domains else ()


def candidate_app_machines(config: Config) -> tuple[str, ...]:
    """Return the machines of the application, whether or not it has an entry."""
    databases = (name for name, node in config.nodes.items() if node.kind is NodeKind.DATABASE)
    return config.entry.machines or tuple(config.provision.apps) or tuple(databases)


def list_trusted_networks(config: Config) -> tuple[str, ...]:
    """Return the networks that may name the client.

    The DNS provider adds none.  Cloudflare's customers share its networks, so only the user may trust them.
    """
    listed = config.entry.trusted_proxies
    networks = [network for network in listed if network != cloudflare.NAME]
    if cloudflare.NAME in listed:
        networks += cloudflare.NETWORKS
    return tuple(dict.fromkeys(networks))


def list_own_proxies(config: Config) -> list[IPv4Network | IPv6Network]:
    """Return the trusted proxies that may reach the application's port, like a load balancer.

    A public network is a CDN's, through which anybody can connect.
    """
    networks = (ip_network(each, strict=False) for each in list_trusted_networks(config))
    own = [each for each in networks if each.num_addresses == 1 or not each.is_global]
    # nftables refuses a set whose networks overlap.
    return [
        *collapse_addresses(each for each in own if isinstance(each, IPv4Network)),
        *collapse_addresses(each for each in own if isinstance(each, IPv6Network)),
    ]


def normalize_domain(typed: str) -> str:
    """Return a domain name as DNS spells it.  Raises UnicodeError."""
    name = typed.strip()
    if is_wildcard(name):
        return f"*.{normalize_domain(strip_wildcard(name))}"
    if not name.isascii():
        # Python's own codec is IDNA 2003, which turns straße.de into another domain, strasse.de.
        # The library's tables are large, so only such a name loads them.
        import idna

        name = idna.encode(name, uts46=True).decode()
    return name.removesuffix(".").lower()


def find_dns_zone(config: Config, name: str) -> str | None:
    """Return the longest of the listed zones that holds this DNS name."""
    return longest_matching_zone(map(normalize_domain, config.entry.dns.zones), name)


def _build_entry_machine(config: Config, name: str) -> EntryMachine:
    host = (config.nodes.get(name) or config.provision.apps[name]).host
    addresses = config.entry.addresses.get(name, (host,))
    return EntryMachine(name, host, tuple(str(ip_address(each)) for each in addresses))
