"""Replaces a key and its certificate in the operator's directory, so that an interruption can be repaired.

The new certificate waits in a hidden file while the key changes.  The key then shows which certificate belongs to it.
"""

import os
from pathlib import Path
from typing import Final

from flightmode.errors import DirectoryUnwritable
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import write_private, write_public
from flightmode.process import durable_write
from flightmode.shell_template import sh

_WAITING: Final = ".{}.next-crt"
_FOLDERS: Final = ("ca", "ca/apps", "operator", "*/*/tls")


def write_key_pair(directory: Path, stem: str, key: bytes, certificate: bytes) -> None:
    """Write `<stem>.key` (0600) and `<stem>.crt`.  Raises OSError."""
    waiting = directory / _WAITING.format(stem)
    write_public(waiting, certificate)
    write_private(directory / f"{stem}.key", key)
    # It is not renamed, because a command in another terminal may have done that.
    write_public(directory / f"{stem}.crt", certificate)
    durable_write.remove_file(waiting)


def finish_key_pairs(home: Path) -> None:
    """Give each key its certificate, where `write_key_pair` was interrupted.  Raises DirectoryUnwritable.

    It leaves a machine's /etc/flightmode and other users' directories alone, so their files can't steer root.
    """
    if not _is_own(home / "operator"):
        return
    for waiting in [each for folder in _FOLDERS for each in home.glob(f"{folder}/{_WAITING.format('*')}")]:
        if all(_is_own(home / each) for each in waiting.relative_to(home).parents):
            _finish_key_pair(waiting)


def _is_own(path: Path) -> bool:
    return os.path.exists(path) and path.stat().st_uid == os.geteuid()


def _finish_key_pair(waiting: Path) -> None:
    # Imported here: it takes a while to load, and is rarely needed.
    from flightmode.pki.certificate_checks import is_key_pair

    key, certificate = (waiting.with_name(f"{waiting.stem[1:]}.{end}") for end in ("key", "crt"))
    # A missing certificate may have been revoked.
    if path_exists(certificate) and not is_key_pair(key, certificate) and is_key_pair(key, waiting):
        try:
            durable_write.rename(waiting, certificate)
        except OSError as wrong:
            if not is_key_pair(key, certificate):
                text = f"an interrupted command left {certificate} outdated, and it can't be replaced: {wrong.strerror}"
                raise DirectoryUnwritable(text, hint=sh(t"ls -ld {waiting.parent}")) from None
