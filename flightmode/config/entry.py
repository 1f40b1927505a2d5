"""[entry] of flightmode.toml: how web traffic reaches the application."""

from typing import Literal

from pydantic import Field

from flightmode.config.section import Location, Section, seconds_field
from flightmode.config.string_patterns import LINE, URL, URL_PATH, Line, Machine, ProxyNetwork


class Dns(Section):
    """The DNS provider of the site's domains. Its credentials are in the secret `dns`."""

    provider: str = Field(
        default="",
        pattern=LINE,
        description="`rfc2136`, `cloudflare`, `linode`, `hetzner`, `digitalocean`, `route53`, "
        "`vultr` or `scaleway`. Other names of dns-lexicon are accepted, but not tested. "
        "Default: Flightmode changes no DNS records.",
    )
    zones: tuple[Line, ...] = Field(
        default=(), description="The zones that hold the domains, as the provider lists them, like example.org."
    )
    ttl_s: int = Field(
        default=60,
        ge=1,
        le=86400,
        description="The TTL of the records. Clients may use a dead address for this long after "
        "its removal. Choose the lowest that the provider allows.",
    )
    server: str = Field(
        default="", pattern=LINE, description="For `rfc2136`: the IP address of the server that takes the updates."
    )
    port: int = Field(default=53, ge=1, le=65535, description="The port of `server` and of the zones' servers.")
    name_servers: tuple[Line, ...] = Field(
        default=(),
        description="The IP addresses of the authoritative servers, from which records are read "
        "back. Default: those of the zone's NS records.",
    )
    api_url: str | None = Field(default=None, pattern=URL, description="The provider's API. Default: its public one.")


class FloatingAddress(Section):
    """One address for the whole site, which a hook keeps on the entries that work."""

    address: str = Field(
        default="",
        pattern=LINE,
        description="The floating or anycast address. Point your domains at it. Default: none.",
    )
    hook: Literal["hetzner", "digitalocean", "bird", "own"] | None = Field(
        default=None,
        description="A recipe, or `own` for the program `floating-hook` beside flightmode.toml. "
        "Its API token is in the secret `floating`.",
    )
    anycast: bool = Field(
        default=False, description="Whether your own hook announces the address on every entry, as `bird` does."
    )
    after_s: float = seconds_field(5.0, 4, 20, "How long two nodes must see the holder fail before the address moves.")
    within_s: float = seconds_field(30.0, 5, 300, "The deadline for one call of the hook.")
    api_url: str | None = Field(default=None, pattern=URL, description="The provider's API. Default: its public one.")


class Entry(Section):
    """The way in for web traffic: HAProxy on each machine that runs your application."""

    domains: tuple[Line, ...] = Field(
        default=(),
        description="The names that customers type, like shop.example.org, or `*.example.org` for "
        "a subdomain per customer. Default: no entry.",
    )
    machines: tuple[Machine, ...] = Field(
        default=(),
        description="The nodes or [provision.apps] that run the application. Default: all of "
        "[provision.apps], or the database nodes if there are none.",
    )
    addresses: dict[Machine, tuple[Line, ...]] = Field(
        default={},
        description="The public addresses of a machine: at most one IPv4 and one IPv6 address. Default: its `host`.",
    )
    port: int = Field(default=8000, ge=1, le=65535, description="The port on 127.0.0.1 where the application listens.")
    health_path: str = Field(
        default="/health",
        max_length=200,
        pattern=URL_PATH,
        description="A page that shows that the application runs. It must not use the database, "
        "or a failover would take all machines out.",
    )
    health_status: int = Field(default=200, ge=200, le=499, description="The HTTP status of that page.")
    after_s: float = seconds_field(
        15.0, 3, 600, "How long two nodes must see an entry fail before its address is removed."
    )
    timeout_s: float = seconds_field(60.0, 1, 3600, "How long the application may stay silent during a request.")
    maintenance_page: Location | None = Field(
        default=None, description="An HTML file that customers get while no application answers. Default: a plain page."
    )
    retry_after_s: int = Field(default=30, ge=1, le=86400, description="The `Retry-After` header of that page.")
    certificate: Literal["acme", "own"] = Field(
        default="acme",
        description="`acme`: order and renew it at `acme_directory`, whose terms you accept with "
        "this. `own`: use the secret `entry-certificate`, with the chain and the key in PEM.",
    )
    acme_directory: str = Field(
        default="https://acme-v02.api.letsencrypt.org/directory",
        pattern=URL,
        description="The ACME authority. If the system does not trust it or its certificates, put "
        "its roots into the secret `entry-ca`.",
    )
    acme_email: str = Field(default="", pattern=LINE, description="A contact address, if the authority wants one.")
    access_log: bool = Field(
        default=True,
        description="Whether each entry logs its requests, with the clients' addresses, for `flightmode logs "
        "--access`. With `false`, the entries delete their logs.",
    )
    trusted_proxies: tuple[ProxyNetwork, ...] = Field(
        default=(),
        description="The networks of a CDN in front of the entries. Only these may name the "
        "client's address in `X-Forwarded-For`. Single addresses and private networks may also "
        "reach the port of `[app]`. `cloudflare` stands for Cloudflare's networks.",
    )
    connections_per_client: int = Field(
        default=2000,
        ge=0,
        le=10000,
        description="How many connections, and how many open requests, one client address may have "
        "at an entry. The entry takes 10,000 connections in all. 0 turns the cap off.",
    )
    overload_protection: bool = Field(
        default=True,
        description="Whether the entry learns how many requests the application can run at once, and "
        "shares them fairly among pages and clients.",
    )
    app_threads: int | None = Field(
        default=None,
        ge=1,
        le=10000,
        description="For `overload_protection`: the most requests that the application may run at once on one "
        "machine. Default: only the learnt limit applies.",
    )
    http_port: int = Field(default=80, ge=1, le=65535, description="The public port that redirects to HTTPS.")
    https_port: int = Field(default=443, ge=1, le=65535, description="The public port for HTTPS.")
    peer_port: int = Field(
        default=8443,
        ge=1,
        le=65535,
        description="The port on which entries pass requests to each other, with mutual TLS.",
    )
    dns: Dns = Field(default_factory=Dns, description="Lets Flightmode take a dead machine's address out of DNS.")
    floating: FloatingAddress = Field(
        default_factory=FloatingAddress, description="A faster way than DNS, at some providers."
    )
