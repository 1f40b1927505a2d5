"""HAProxy's files in the operator's directory: each entry's certificate for mutual TLS, and the maintenance page."""

from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.errors import BundleMissing, EntryFileWrong
from flightmode.model.text.text_file import decode_text_file
from flightmode.model.web.entry_controller_settings import PAGE, PAGE_BYTES
from flightmode.parts.entry.file_errors import wrong_file_error
from flightmode.pki import CertificateAuthority, app_certificates
from flightmode.pki.entry_certificates import issue_entry_certificate
from flightmode.shell_template import sh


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


def collect_peer_certificate(home: Path, machine: str) -> dict[str, bytes]:
    """Return the entry's files for mutual TLS, and issue them if there are none yet.  Raises BundleMissing."""
    tls = entry_tls_dir(home, machine)
    if not (tls / "client.crt").exists():
        if not (home / "ca" / "ca.key").exists():
            raise BundleMissing(f"{tls} has no certificate, and issuing one needs {home}/ca")
        _issue_certificate(home, machine)
    return {f"tls/{path.name}": path.read_bytes() for path in sorted(tls.glob("[!.]*"))}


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
        raise wrong_file_error(path, f"entry.maintenance_page: {path} can't be used: {wrong}") from None
    if not content.strip():
        raise wrong_file_error(path, f"entry.maintenance_page: {path} is empty")
    if len(content) > PAGE_BYTES:
        raise wrong_file_error(
            path,
            f"entry.maintenance_page: {path} has {len(content):,} bytes; the limit is "
            f"{PAGE_BYTES:,}. Shorten it, or load its pictures and styles from another site",
        )
    return {PAGE: content}
