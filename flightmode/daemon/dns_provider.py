"""Builds the DNS provider of [entry.dns]."""

import os
import pickle
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from flightmode import process
from flightmode.config.site import DNS_SECRET, domain_of
from flightmode.errors import ConfigError, DnsError, DnsSettingsInvalid
from flightmode.model.entry import RecordSet
from flightmode.parts.entry.dns.checked import Checked
from flightmode.parts.entry.dns.cloudflare import Cloudflare
from flightmode.parts.entry.dns.credentials import token_of, tsig_key_of
from flightmode.parts.entry.dns.lexicon import Lexicon
from flightmode.parts.entry.dns.linode import Linode
from flightmode.parts.entry.dns.port import DEADLINE_S, NameServers, Provider
from flightmode.pki.files import private_text

if TYPE_CHECKING:
    from flightmode.config import Config
    from flightmode.config.entry import Dns


def provider_of(config: "Config", secrets_dir: Path) -> Provider:
    """Return the provider.  This can't fail: a bad secret makes its calls raise DnsRefused."""
    return Configured(config.entry.dns, secrets_dir / DNS_SECRET)


async def try_provider(config: "Config", secrets_dir: Path, name: str) -> None:
    """Read one name's records with this node's secret.  Raises DnsError."""
    provider = provider_of(config, secrets_dir)
    if config.entry.dns.provider != "rfc2136":
        await provider.read(name, "A")
        return
    # A child process keeps dnspython out of the stewards that do not write the records.
    argv = (sys.executable, "-m", "flightmode.daemon.dns_read", name)
    ended = await process.run(
        argv, os.environ, within_s=2 * DEADLINE_S, given=pickle.dumps(provider)
    )
    if ended.status != 0:
        raise DnsError(ended.output.strip() or f"the read ended with status {ended.status}")


def name_servers_of(config: "Config") -> NameServers:
    """Return the reader of the zones' authoritative servers."""
    # Imported here, because only a trial needs dnspython's resolver.
    from flightmode.parts.entry.dns.authoritative import Authoritative

    return Authoritative(config.entry.dns.name_servers, config.entry.dns.port)


@dataclass(frozen=True, slots=True)
class Configured:
    """A `Provider` that reads its secret for each call, so that a new one needs no restart."""

    settings: "Dns"
    secret: Path
    deadline_s: float = DEADLINE_S

    async def read(self, name: str, kind: str) -> RecordSet:
        return await self._provider().read(name, kind)

    async def add(self, before: RecordSet, value: str, ttl_s: int) -> None:
        await self._provider().add(before, value, ttl_s)

    async def remove(self, before: RecordSet, value: str) -> None:
        await self._provider().remove(before, value)

    def _provider(self) -> Provider:
        try:
            text = private_text(self.secret)
        except ConfigError as wrong:
            raise DnsSettingsInvalid(wrong.message) from None
        except OSError as wrong:
            raise DnsSettingsInvalid(f"{self.secret} can't be read: {wrong.strerror}") from None
        name, url = self.settings.provider, self.settings.api_url
        zones = tuple(map(domain_of, self.settings.zones))
        if name == "rfc2136":
            # Only the node that writes the records needs dnspython.
            from flightmode.parts.entry.dns.rfc2136 import Rfc2136

            server = Rfc2136(self.settings.server, self.settings.port, tsig_key_of(text))
            return Checked(server, zones, self.deadline_s)
        if name == "cloudflare":
            return Checked(Cloudflare(token_of(name, text), url), zones, self.deadline_s)
        if name == "linode":
            return Checked(Linode(token_of(name, text), url), zones, self.deadline_s)
        return Lexicon(name, text, zones, self.settings.ttl_s, url, self.deadline_s)
