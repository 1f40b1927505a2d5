"""Reads the DNS provider's credentials from the operator's directory.  Only the database nodes get them."""

from collections.abc import Iterator
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import DNS_SECRET
from flightmode.errors import DnsSettingsInvalid
from flightmode.parts.entry.dns.providers.credentials import TESTED, check_credentials, check_provider
from flightmode.parts.entry.file_errors import require_private_file
from flightmode.pki import read_private_text
from flightmode.shell_template import sh


def list_provider_warnings(config: Config) -> Iterator[tuple[str, str]]:
    """Yield a warning and its hint if the provider is not tested."""
    if (provider := config.entry.dns.provider) and provider not in TESTED:
        text = f'entry.dns.provider: "{provider}" is not tested, and may keep a dead address in DNS'
        yield text, "flightmode preflight"


def read_dns_credentials(config: Config, home: Path) -> dict[str, bytes]:
    """Return the credentials for the DNS provider, if there is one.  Raises EntryFileWrong."""
    provider = config.entry.dns.provider
    path = home / "secrets" / DNS_SECRET
    if not (config.entry.domains and provider):
        return {}
    check_provider(provider)
    require_private_file(path, f"entry.dns.provider needs the credentials for {provider}")
    text = read_private_text(path)
    try:
        check_credentials(provider, text)
    except DnsSettingsInvalid as wrong:
        raise DnsSettingsInvalid(wrong.message, hint=sh(t"sensible-editor {path}")) from None
    return {f"secrets/{DNS_SECRET}": f"{text}\n".encode()}
