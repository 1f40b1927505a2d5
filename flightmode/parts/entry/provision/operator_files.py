"""Reads and validates the web entry's files in the operator's directory."""

import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.app_threads import count_app_threads
from flightmode.config.derived.derive_entry_site import (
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
)
from flightmode.model.cluster.member import NodeKind
from flightmode.model.text.plural import format_count
from flightmode.model.text.text_file import decode_text_file
from flightmode.model.web.entry_controller_settings import CERTIFICATE, PAGE, PAGE_BYTES
from flightmode.parts.entry.dns.providers.credentials import TESTED, check_credentials, check_provider
from flightmode.parts.entry.floating.provision import read_hook_files
from flightmode.pki import CertificateAuthority, app_certificates, read_private_text
from flightmode.pki.certificate_checks import extract_certificates
from flightmode.pki.entry_certificates import issue_entry_certificate
from flightmode.pki.private_files import check_private, make_private_directory, write_private
from flightmode.pki.revoked_serials import REVOKED, read_serials
from flightmode.pki.site_certificate_pinning import certificate_to_pin, find_distrust_reason, merge_pins
from flightmode.pki.validate_site_certificate import validate_and_order_pem
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.shell_template import sh

_FEW_THREADS: Final = 3
_ROOTS: Final = f"secrets/{CA_SECRET}"
_PINS: Final = "site-certificates.pem"


def entry_tls_dir(home: Path, machine: str) -> Path:
    """Return the directory with the certificate of that machine's entry."""
    return home / "entries" / machine / "tls"


def issue_entry_certificates(config: Config, home: Path) -> None:
    """Issue a new certificate for every entry.  Raises FileMissing if the CA is not here."""
    for machine in entry_machines(config):
        _issue_certificate(home, machine)


def _issue_certificate(home: Path, machine: str) -> None:
    apps = app_certificates.load_or_create_apps_ca(home)
    cluster = CertificateAuthority.load(home / "ca")
    issue_entry_certificate(apps, cluster, machine, entry_tls_dir(home, machine))


def add_entry_files(config: Config, home: Path, machine: str, bundle: HostBundle) -> HostBundle:
    """Add the files of the machine's entry, and a node's secrets for the entries."""
    secrets = collect_node_secrets(config, home, config.nodes[machine].kind) if machine in config.nodes else {}
    entry = collect_entry_files(config, home, machine)
    revoked = sorted(read_serials(home / "secrets" / REVOKED))
    return replace(bundle, files={**bundle.files, **secrets}, entry=entry, revoked=tuple(revoked))


def collect_entry_files(config: Config, home: Path, machine: str) -> dict[str, bytes]:
    """Return what that machine's entry gets, by the path in its directory.

    An entry gets its certificate the first time it is asked for.
    Raises BundleMissing, EntryFileWrong, FileUnsafe.
    """
    if machine not in entry_machines(config):
        return {}
    files = {**read_maintenance_page(config, home), **read_own_certificate(config, home)}
    files |= read_hook_files(config, home, of_entry=True)
    tls = entry_tls_dir(home, machine)
    if not (tls / "client.crt").exists():
        if not (home / "ca" / "ca.key").exists():
            raise BundleMissing(f"{tls} has no certificate, and issuing one needs {home}/ca")
        _issue_certificate(home, machine)
    return files | {f"tls/{path.name}": path.read_bytes() for path in sorted(tls.glob("[!.]*"))}


def collect_node_secrets(config: Config, home: Path, kind: NodeKind) -> dict[str, bytes]:
    """Return the entry's files that such a node gets.  Raises EntryFileWrong, FileUnsafe."""
    if kind is NodeKind.WITNESS:
        return _collect_trusted_certs(config, home)
    hook = read_hook_files(config, home, of_entry=False)
    return {**read_dns_credentials(config, home), **_collect_trusted_certs(config, home), **hook}


def _collect_trusted_certs(config: Config, home: Path) -> dict[str, bytes]:
    """Return the user's roots, and the own certificates that none of them vouches for.

    The operator's directory remembers earlier ones, because the entries don't all change at once.
    """
    files = read_extra_roots(config, home)
    path = home / "entries" / _PINS
    if not config.entry.domains or config.entry.certificate != "own":
        return files
    earlier = extract_certificates(path.read_text(errors="replace")) if path.exists() else b""
    pins = merge_pins(earlier, _pin_certificate(config, home))
    if pins != earlier:
        make_private_directory(path.parent)
        write_private(path, pins)
    return {_ROOTS: files.get(_ROOTS, b"") + pins} if pins else files


def _pin_certificate(config: Config, home: Path) -> bytes:
    """Return the own certificate if the nodes must trust it directly.  Raises EntryError."""
    site = site_of(config)
    pem = read_own_certificate(config, home).get(CERTIFICATE)
    if site is None or pem is None:
        return b""
    try:
        return certificate_to_pin(pem, site.host, read_extra_roots(config, home).get(_ROOTS, b"").decode())
    except SiteCertificateInvalid as wrong:
        path = home / "secrets" / CERTIFICATE_SECRET
        raise SiteCertificateInvalid(f"{path}: {wrong.message}") from None


def find_file_problems(config: Config, home: Path) -> Iterator[FlightmodeError]:
    """Yield each error with which `provision` would refuse the user's files.  Changes nothing."""
    reported = set[str]()
    for read in (
        read_maintenance_page,
        read_own_certificate,
        read_dns_credentials,
        read_extra_roots,
        _pin_certificate,
        _read_hook_files,
    ):
        try:
            read(config, home)
        except FlightmodeError as wrong:
            if wrong.message not in reported:
                reported.add(wrong.message)
                yield wrong


def list_warnings(config: Config, home: Path) -> Iterator[tuple[str, str]]:
    """Yield each warning and its hint, for files without problems."""
    yield from _list_overload_warnings(config)
    if (provider := config.entry.dns.provider) and provider not in TESTED:
        text = f'entry.dns.provider: "{provider}" is not tested, and may keep a dead address in DNS'
        yield text, "flightmode preflight"
    site = site_of(config)
    pem = read_own_certificate(config, home).get(CERTIFICATE)
    if site is None or pem is None:
        return
    if find_distrust_reason(pem, site.host, read_extra_roots(config, home).get(_ROOTS, b"").decode()):
        text = "no public authority has signed your own certificate: browsers refuse it"
        yield f"{text}, unless a CDN is in front", "flightmode explain FM729"


def _list_overload_warnings(config: Config) -> Iterator[tuple[str, str]]:
    if not config.entry.overload_protection:
        return
    threads = count_app_threads(config)
    if threads is None:
        text = (
            "the entry can't protect the application from overload, because app.command does not say how many "
            "requests it runs at once. An asynchronous server such as uvicorn has no such number, but one slow page "
            "can still take all of its processor time or of the database's pool"
        )
        yield text, "give gunicorn --workers and --threads, or set entry.app_threads"
    elif threads < _FEW_THREADS:
        text = (
            f"the application runs only {format_count(threads, 'request')} at once on a machine, so the first slow "
            "requests of a flood can occupy all threads before the entry knows that they are heavy"
        )
        yield text, "give gunicorn --workers 2 --threads 25"


def _read_hook_files(config: Config, home: Path) -> dict[str, bytes]:
    return read_hook_files(config, home, of_entry=True) | read_hook_files(config, home, of_entry=False)


def read_maintenance_page(config: Config, home: Path) -> dict[str, bytes]:
    """Return the user's maintenance page, if there is one.  Raises EntryFileWrong."""
    if config.entry.maintenance_page is None or not config.entry.domains:
        return {}
    path = home / config.entry.maintenance_page
    try:
        content = decode_text_file(path.read_bytes()).encode()
    except OSError as wrong:
        text = f"entry.maintenance_page: {path} can't be read: {wrong.strerror}"
        raise EntryFileWrong(text, hint=sh(t"ls -ld {path}")) from None
    except ValueError as wrong:
        raise _wrong_file_error(path, f"entry.maintenance_page: {path} can't be used: {wrong}") from None
    if not content.strip():
        raise _wrong_file_error(path, f"entry.maintenance_page: {path} is empty")
    if len(content) > PAGE_BYTES:
        raise _wrong_file_error(
            path,
            f"entry.maintenance_page: {path} has {len(content):,} bytes; the limit is "
            f"{PAGE_BYTES:,}. Shorten it, or load its pictures and styles from another site",
        )
    return {PAGE: content}


def read_own_certificate(config: Config, home: Path) -> dict[str, bytes]:
    """Return the site's certificate, if it is the user's own.  Raises EntryFileWrong."""
    site = site_of(config)
    path = home / "secrets" / CERTIFICATE_SECRET
    if site is None or not site.has_own_certificate:
        return {}
    _require_private_file(path, 'entry.certificate = "own" needs the certificate, its chain and its key')
    try:
        return {CERTIFICATE: validate_and_order_pem(path.read_bytes(), site.domains, time.time())}
    except SiteCertificateInvalid as wrong:
        raise SiteCertificateInvalid(f"{path}: {wrong.message}", hint=wrong.hint_text) from None


def read_dns_credentials(config: Config, home: Path) -> dict[str, bytes]:
    """Return the credentials for the DNS provider, if there is one.  Raises EntryFileWrong."""
    provider = config.entry.dns.provider
    path = home / "secrets" / DNS_SECRET
    if not (config.entry.domains and provider):
        return {}
    check_provider(provider)
    _require_private_file(path, f"entry.dns.provider needs the credentials for {provider}")
    text = read_private_text(path)
    try:
        check_credentials(provider, text)
    except DnsSettingsInvalid as wrong:
        raise DnsSettingsInvalid(wrong.message, hint=sh(t"sensible-editor {path}")) from None
    return {f"secrets/{DNS_SECRET}": f"{text}\n".encode()}


def read_extra_roots(config: Config, home: Path) -> dict[str, bytes]:
    """Return the roots that nodes trust besides the system's, if any.  Raises EntryFileWrong."""
    path = home / "secrets" / CA_SECRET
    if not (config.entry.domains and path.exists()):
        return {}
    roots = extract_certificates(read_private_text(path))
    if not roots:
        raise _wrong_file_error(path, f"{path} must hold root certificates in PEM, and has no valid one")
    return {_ROOTS: roots}


def _require_private_file(path: Path, why: str) -> None:
    if not path.exists():
        raise _wrong_file_error(path, f"{path} is missing: {why} there, with mode 0600")
    check_private(path)


def _wrong_file_error(path: Path, text: str) -> EntryFileWrong:
    return EntryFileWrong(text, hint=sh(t"sensible-editor {path}"))
