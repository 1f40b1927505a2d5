"""Builds the DNS provider of [entry.dns]."""

import os
import pickle
from dataclasses import dataclass
from pathlib import Path

from flightmode import process
from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import DNS_SECRET, normalize_domain
from flightmode.config.entry import Dns
from flightmode.errors import ConfigError, DnsError, DnsSettingsInvalid
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.port import CHANGE_DEADLINE_S, DEADLINE_S, DnsProvider, NameServers
from flightmode.parts.entry.dns.providers.cloudflare import CloudflareApi
from flightmode.parts.entry.dns.providers.credentials import parse_token, parse_tsig_key
from flightmode.parts.entry.dns.providers.lexicon_subprocess import LexiconProvider
from flightmode.parts.entry.dns.providers.linode import LinodeApi
from flightmode.parts.entry.dns.providers.safety_wrapper import CheckedDnsProvider
from flightmode.pki.private_files import read_private_text
from flightmode.process.python_module import module_argv


def build_dns_provider(config: Config, secrets_dir: Path) -> DnsProvider:
    """Return the provider.  This can't fail: a bad secret makes its calls raise DnsRefused."""
    return ReloadingDnsProvider(config.entry.dns, secrets_dir / DNS_SECRET)


async def probe_dns_provider(config: Config, secrets_dir: Path, name: str) -> None:
    """Read one name's records with this node's secret.  Raises DnsError."""
    provider = build_dns_provider(config, secrets_dir)
    if config.entry.dns.provider != "rfc2136":
        await provider.read_records(name, "A")
        return
    # A child process keeps dnspython out of the stewards that do not write the records.
    argv = (*module_argv("flightmode.daemon.dns_read"), name)
    ended = await process.run_program(argv, os.environ, within_s=2 * DEADLINE_S, given=pickle.dumps(provider))
    if ended.status != 0:
        raise DnsError(ended.output.strip() or f"the read ended with status {ended.status}")


def build_name_server_reader(config: Config) -> NameServers:
    """Return the reader of the zones' authoritative servers."""
    # Imported here, because only a trial needs dnspython's resolver.
    from flightmode.parts.entry.dns.authoritative_servers import AuthoritativeServers

    return AuthoritativeServers(config.entry.dns.name_servers, config.entry.dns.port)


@dataclass(frozen=True, slots=True)
class ReloadingDnsProvider:
    """A `DnsProvider` that reads its secret for each call, so that a new one needs no restart."""

    settings: Dns
    secret: Path
    deadline_s: float = DEADLINE_S
    change_deadline_s: float = CHANGE_DEADLINE_S
    """For the providers of dns-lexicon."""

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        return await self._load_provider().read_records(name, kind)

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        await self._load_provider().add_record(before, value, ttl_s)

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        await self._load_provider().remove_record(before, value)

    def _load_provider(self) -> DnsProvider:
        try:
            text = read_private_text(self.secret)
        except ConfigError as wrong:
            raise DnsSettingsInvalid(wrong.message) from None
        except OSError as wrong:
            raise DnsSettingsInvalid(f"{self.secret} can't be read: {wrong.strerror}") from None
        name = self.settings.provider
        url = self.settings.api_url
        zones = tuple(map(normalize_domain, self.settings.zones))
        # The next three APIs answer a change at once.  A lost request must not hold up a failover for long.
        deadlines_s = (self.deadline_s, self.deadline_s)
        if name == "rfc2136":
            # Only the node that writes the records needs dnspython.
            from flightmode.parts.entry.dns.providers.rfc2136 import Rfc2136Api

            server = Rfc2136Api(self.settings.server, self.settings.port, parse_tsig_key(text))
            return CheckedDnsProvider(server, zones, *deadlines_s)
        if name == "cloudflare":
            return CheckedDnsProvider(CloudflareApi(parse_token(name, text), url), zones, *deadlines_s)
        if name == "linode":
            return CheckedDnsProvider(LinodeApi(parse_token(name, text), url), zones, *deadlines_s)
        return LexiconProvider(name, text, zones, self.settings.ttl_s, url, self.deadline_s, self.change_deadline_s)
