"""Reads the directory that `provision` ships to an entry."""

import hashlib
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from flightmode.errors import EntryFilesUnusable, RecordUnreadable
from flightmode.model.text.text_file import decode_text_file
from flightmode.model.web.entry_controller_settings import CERTIFICATE, PAGE, PAGE_BYTES, SETTINGS, EntrySettings
from flightmode.model.web.haproxy import HaproxySetup
from flightmode.pki.private_files import APPS
from flightmode.store import codec

_PLAIN_PAGE: Final = b"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Back soon</title>
<h1>Back soon</h1>
<p>This site is not available at the moment. Please try again in a few minutes.</p>
</html>
"""


@dataclass(frozen=True, slots=True)
class ProvisionedEntryFiles:
    """The settings, and the content of the files that they name."""

    setup: HaproxySetup
    files: Mapping[str, bytes] = field(repr=False)


def hashed_file_name(kind: str, content: bytes) -> str:
    """Return the name of a file in the state directory that is made from this content."""
    return f"{kind}-{hashlib.sha256(content).hexdigest()[:16]}"


def read_settings(directory: Path) -> EntrySettings:
    """Read settings.json.  Raises EntryFilesUnusable."""
    try:
        return codec.load(EntrySettings, _read_text_file(directory / SETTINGS))
    except RecordUnreadable as wrong:
        raise EntryFilesUnusable(f"{directory / SETTINGS} can't be read: {wrong.message}") from None


def read_provisioned_files(directory: Path) -> ProvisionedEntryFiles:
    """Read everything but the site's certificate.  Raises EntryFilesUnusable."""
    settings = read_settings(directory)
    tls = directory / "tls"
    page = _read_text_file(directory / PAGE) if (directory / PAGE).exists() else b""
    if len(page) > PAGE_BYTES:
        raise EntryFilesUnusable(f"{directory / PAGE} has {len(page):,} bytes; the limit is {PAGE_BYTES:,}")
    page = page if page.strip() else _PLAIN_PAGE
    peer = _read_text_file(tls / "client.crt") + b"\n" + _read_text_file(tls / "client.key")
    contents = {"page": page, "peer": peer, "authority": _read_text_file(tls / APPS)}
    files = {hashed_file_name(kind, content): content for kind, content in contents.items()}
    page_name, peer_name, authority_name = files
    setup = HaproxySetup(settings, page_name, len(page), peer_name, authority_name, _has_ipv6())
    return ProvisionedEntryFiles(setup, files)


def read_certificate(directory: Path) -> bytes:
    """Read the user's own certificate.  Raises EntryFilesUnusable."""
    return _read_file_bytes(directory / CERTIFICATE)


def _read_text_file(path: Path) -> bytes:
    try:
        return decode_text_file(_read_file_bytes(path)).encode()
    except ValueError as wrong:
        raise EntryFilesUnusable(f"{path} can't be read: {wrong}") from None


def _read_file_bytes(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as wrong:
        raise EntryFilesUnusable(f"{path} can't be read: {wrong.strerror}") from None


def _has_ipv6() -> bool:
    """Whether the kernel has IPv6.  Without it, HAProxy would not start with such a listener."""
    try:
        with socket.socket(socket.AF_INET6) as trial:
            trial.bind(("::", 0))
    except OSError:
        return False
    return True
