"""The rules for [entry.floating]."""

from collections.abc import Iterator
from ipaddress import ip_address
from urllib.parse import urlsplit

from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config
from flightmode.model.web.floating_address import CLOUDS

_TABLE = "entry.floating"


def check_floating_settings(config: Config) -> Iterator[ConfigProblem]:
    """Check that [entry.floating] has what it needs, and that nothing contradicts it."""
    entry, floating = config.entry, config.entry.floating
    if floating == type(floating)():
        return
    if not entry.domains:
        yield ConfigProblem("entry.domains", f'[{_TABLE}] needs it: set domains = ["shop.example.org"]')
    if floating.hook is None:
        text = 'is missing: set hook = "hetzner", "digitalocean", "bird" or "own"'
        yield ConfigProblem(f"{_TABLE}.hook", text)
    if entry.dns.provider:
        text = f"remove [entry.dns] or [{_TABLE}]. One address needs no DNS provider: point your "
        yield ConfigProblem("entry.dns.provider", f"{text}domains at it by hand")
    if floating.anycast and floating.hook in CLOUDS:
        yield ConfigProblem(f"{_TABLE}.anycast", f"remove it: an address of {floating.hook} has one holder")
    if floating.api_url is not None and not _is_https_or_loopback(floating.api_url):
        text = "must be an https:// URL without a user name, because the token is sent there"
        yield ConfigProblem(f"{_TABLE}.api_url", text)
    if wrong := _floating_address_problem(config):
        yield ConfigProblem(f"{_TABLE}.address", wrong)


def _floating_address_problem(config: Config) -> str:
    floating = config.entry.floating
    try:
        address = ip_address(floating.address)
    except ValueError:
        return f'found "{floating.address}", must be one IP address, like 203.0.113.9'
    if address.is_unspecified or address.is_multicast or "%" in floating.address:
        return f'found "{floating.address}", must be an address that customers can reach'
    if floating.hook == "digitalocean" and address.version != 4:
        return "the recipe for DigitalOcean moves only IPv4 addresses"
    hosts = {name: each.host for name, each in (config.nodes | config.provision.apps).items()}
    for name, host in hosts.items():
        if str(address) in map(_normalize_ip, (host, *config.entry.addresses.get(name, ()))):
            return f"{address} is also an address of {name}: give {name} only its own addresses"
    return ""


def _normalize_ip(address: str) -> str:
    try:
        return str(ip_address(address))
    except ValueError:
        return address


def _is_https_or_loopback(url: str) -> bool:
    try:
        parts = urlsplit(url)
        if parts.port == 0 or parts.username is not None or not parts.hostname:
            return False
        return parts.scheme == "https" or ip_address(parts.hostname).is_loopback
    except ValueError:
        return False
