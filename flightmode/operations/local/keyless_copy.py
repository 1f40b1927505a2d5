"""Recognizes a copy of the cluster's directory that has only the settings, such as a git clone."""

import os
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from flightmode.errors import FileMissing, FlightmodeError
from flightmode.model.hosts.api_and_ssh_address import TLS_DIRECTORY
from flightmode.operations.local.config_file import DEFAULT_CONFIG, read_config_text
from flightmode.operations.local.gitignore import is_ignoring_secrets
from flightmode.shell_template import sh

_WITH_KEYS: Final = ("ca", "operator", "nodes", "tls")
"""The directories beside flightmode.toml that hold certificates, on the owner's computer or on a machine."""
_WRITTEN_BY_INIT: Final = "# flightmode.toml: one file for the whole cluster"


def refuse_keyless_copy(toml: Path, *, other_way: str = "") -> None:
    """Raise FileMissing if `init` has written this file, and its keys were left behind.

    New keys would look like a repair, but the cluster would accept none of them.
    `other_way` is a sentence that says how the command works without the directory.
    """
    if not _is_keyless_copy(toml):
        return
    text = (
        f"this copy of the cluster's directory has no keys: {toml.absolute().parent} has the settings, but no ca/ "
        "and no operator/. Git leaves them out on purpose.\n"
        f"{other_way}"
        "If another computer has the whole directory, copy it from there.\n"
        "If it is lost, a database node makes a new one (docs/how-to/lost-directory.md):\n"
        "1. On the node, as root: flightmode regain cluster\n"
        "2. Copy all files of that directory into this one, and delete it on the node.\n"
        "3. Check the logins in its flightmode.toml, and add what the node lacked, such as app.secrets_file.\n"
        f"4. Here: {sh(t'flightmode certs renew --config {toml}')}"
    )
    raise FileMissing(text, hint="flightmode regain --help", changed_nothing=True)


def find_keyless_copy(tomls: Iterable[Path]) -> Path | None:
    """Return the first of these files that `refuse_keyless_copy` refuses."""
    return next(filter(_is_keyless_copy, tomls), None)


def _is_keyless_copy(toml: Path) -> bool:
    if toml == DEFAULT_CONFIG or any(os.path.exists(toml.parent / each) for each in _WITH_KEYS):
        return False
    try:
        text = read_config_text(toml)
        directory = str(tomllib.loads(text).get("tls", {}).get("directory", TLS_DIRECTORY))
    except FlightmodeError, ValueError, AttributeError, RecursionError:
        return False  # The command reports what is wrong with the file.
    if directory != str(TLS_DIRECTORY) or os.path.exists(directory):
        return False  # The certificates are kept elsewhere.
    return text.startswith(_WRITTEN_BY_INIT) or is_ignoring_secrets(toml.parent)
