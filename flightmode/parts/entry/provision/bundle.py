"""Reads and validates the web entry's files in the operator's directory."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.site import (
    CA_SECRET,
    CERTIFICATE_SECRET,
    DNS_SECRET,
    entry_machines,
    site_of,
)
from flightmode.errors import (
    BundleMissing,
    DnsSettingsInvalid,
    EntryFileWrong,
    FlightmodeError,
    SiteCertificateInvalid,
    typed,
)
from flightmode.model.entry_settings import CERTIFICATE, PAGE, PAGE_BYTES
from flightmode.model.member import NodeKind
from flightmode.model.text_file import decoded
from flightmode.parts.entry.dns.credentials import TESTED, check_credentials, check_provider
from flightmode.parts.entry.provision.floating_address import hook_files
from flightmode.pki import Authority, applications, private_text
from flightmode.pki.entries import issue_entry
from flightmode.pki.files import check_private, make_directory, write_private
from flightmode.pki.site_certificate import checked
from flightmode.pki.site_trust import find_distrust, find_pin, merge_pins
from flightmode.pki.validity import certificates_in

_ROOTS: Final = f"secrets/{CA_SECRET}"
_PINS: Final = "site-certificates.pem"


def tls_of(home: Path, machine: str) -> Path:
    """Return the directory with the certificate of that machine's entry."""
    return home / "entries" / machine / "tls"


def issue_entries(config: Config, home: Path) -> None:
    """Issue a new certificate for every entry.  Raises FileMissing if the CA is not here."""
    for machine in entry_machines(config):
        _issue(home, machine)


def _issue(home: Path, machine: str) -> None:
    apps, cluster = applications.authority_of_apps(home), Authority.load(home / "ca")
    issue_entry(apps, cluster, machine, tls_of(home, machine))


def files_of_entry(config: Config, home: Path, machine: str) -> dict[str, bytes]:
    """Return what that machine's entry gets, by the path in its directory.

    An entry gets its certificate the first time it is asked for.
    Raises BundleMissing, EntryFileWrong, FileUnsafe.
    """
    if machine not in entry_machines(config):
        return {}
    files = {**page(config, home), **own_certificate(config, home)}
    files |= hook_files(config, home, of_entry=True)
    tls = tls_of(home, machine)
    if not (tls / "client.crt").exists():
        if not (home / "ca" / "ca.key").exists():
            raise BundleMissing(f"{tls} has no certificate, and issuing one needs {home}/ca")
        _issue(home, machine)
    return files | {f"tls/{path.name}": path.read_bytes() for path in sorted(tls.glob("[!.]*"))}


def secrets_of_nodes(config: Config, home: Path, kind: NodeKind) -> dict[str, bytes]:
    """Return the entry's files that such a node gets.  Raises EntryFileWrong, FileUnsafe."""
    if kind is NodeKind.WITNESS:
        return _gather_trust(config, home)
    hook = hook_files(config, home, of_entry=False)
    return {**dns_credentials(config, home), **_gather_trust(config, home), **hook}


def _gather_trust(config: Config, home: Path) -> dict[str, bytes]:
    """Return the user's roots, and the own certificates that none of them vouches for.

    The operator's directory remembers earlier ones, because the entries don't all change at once.
    """
    files, path = roots(config, home), home / "entries" / _PINS
    if not config.entry.domains or config.entry.certificate != "own":
        return files
    earlier = certificates_in(path.read_text(errors="replace")) if path.exists() else b""
    pins = merge_pins(earlier, _pin_certificate(config, home))
    if pins != earlier:
        make_directory(path.parent)
        write_private(path, pins)
    return {_ROOTS: files.get(_ROOTS, b"") + pins} if pins else files


def _pin_certificate(config: Config, home: Path) -> bytes:
    """Return the own certificate if the nodes must trust it directly.  Raises EntryError."""
    site, pem = site_of(config), own_certificate(config, home).get(CERTIFICATE)
    if site is None or pem is None:
        return b""
    try:
        return find_pin(pem, site.host, roots(config, home).get(_ROOTS, b"").decode())
    except SiteCertificateInvalid as wrong:
        path = home / "secrets" / CERTIFICATE_SECRET
        raise SiteCertificateInvalid(f"{path}: {wrong.message}") from None


def problems_of_files(config: Config, home: Path) -> Iterator[FlightmodeError]:
    """Yield each error with which `provision` would refuse the user's files.  Changes nothing."""
    told = set[str]()
    for read in (page, own_certificate, dns_credentials, roots, _pin_certificate, _hooks):
        try:
            read(config, home)
        except FlightmodeError as wrong:
            if wrong.message not in told:
                told.add(wrong.message)
                yield wrong


def list_warnings(config: Config, home: Path) -> Iterator[tuple[str, str]]:
    """Yield each warning and its hint, for files without problems."""
    if (provider := config.entry.dns.provider) and provider not in TESTED:
        text = f'entry.dns.provider: "{provider}" is not tested, and may keep a dead address in DNS'
        yield text, "flightmode preflight"
    site, pem = site_of(config), own_certificate(config, home).get(CERTIFICATE)
    if site is None or pem is None:
        return
    if find_distrust(pem, site.host, roots(config, home).get(_ROOTS, b"").decode()):
        text = "no public authority has signed your own certificate: browsers refuse it"
        yield f"{text}, unless a CDN is in front", "flightmode explain FM729"


def _hooks(config: Config, home: Path) -> dict[str, bytes]:
    return hook_files(config, home, of_entry=True) | hook_files(config, home, of_entry=False)


def page(config: Config, home: Path) -> dict[str, bytes]:
    """Return the user's maintenance page, if there is one.  Raises EntryFileWrong."""
    if config.entry.maintenance_page is None or not config.entry.domains:
        return {}
    path = home / config.entry.maintenance_page
    try:
        content = decoded(path.read_bytes()).encode()
    except OSError as wrong:
        text = f"entry.maintenance_page: {path} can't be read: {wrong.strerror}"
        raise EntryFileWrong(text, hint=f"ls -ld {typed(path)}") from None
    except ValueError as wrong:
        raise _wrong(path, f"entry.maintenance_page: {path} can't be used: {wrong}") from None
    if not content.strip():
        raise _wrong(path, f"entry.maintenance_page: {path} is empty")
    if len(content) > PAGE_BYTES:
        raise _wrong(
            path,
            f"entry.maintenance_page: {path} has {len(content):,} bytes; the limit is "
            f"{PAGE_BYTES:,}. Shorten it, or load its pictures and styles from another site",
        )
    return {PAGE: content}


def own_certificate(config: Config, home: Path) -> dict[str, bytes]:
    """Return the site's certificate, if it is the user's own.  Raises EntryFileWrong."""
    site, path = site_of(config), home / "secrets" / CERTIFICATE_SECRET
    if site is None or not site.has_own_certificate:
        return {}
    _need(path, 'entry.certificate = "own" needs the certificate, its chain and its key')
    try:
        return {CERTIFICATE: checked(path.read_bytes(), site.domains, time.time())}
    except SiteCertificateInvalid as wrong:
        raise SiteCertificateInvalid(f"{path}: {wrong.message}", hint=wrong.hint_text) from None


def dns_credentials(config: Config, home: Path) -> dict[str, bytes]:
    """Return the credentials for the DNS provider, if there is one.  Raises EntryFileWrong."""
    provider, path = config.entry.dns.provider, home / "secrets" / DNS_SECRET
    if not (config.entry.domains and provider):
        return {}
    check_provider(provider)
    _need(path, f"entry.dns.provider needs the credentials for {provider}")
    text = private_text(path)
    try:
        check_credentials(provider, text)
    except DnsSettingsInvalid as wrong:
        raise DnsSettingsInvalid(wrong.message, hint=f"sensible-editor {typed(path)}") from None
    return {f"secrets/{DNS_SECRET}": f"{text}\n".encode()}


def roots(config: Config, home: Path) -> dict[str, bytes]:
    """Return the roots that nodes trust besides the system's, if any.  Raises EntryFileWrong."""
    path = home / "secrets" / CA_SECRET
    if not (config.entry.domains and path.exists()):
        return {}
    found = certificates_in(private_text(path))
    if not found:
        raise _wrong(path, f"{path} must hold root certificates in PEM, and has no valid one")
    return {_ROOTS: found}


def _need(path: Path, why: str) -> None:
    if not path.exists():
        raise _wrong(path, f"{path} is missing: {why} there, with mode 0600")
    check_private(path)


def _wrong(path: Path, text: str) -> EntryFileWrong:
    return EntryFileWrong(text, hint=f"sensible-editor {typed(path)}")
