"""The errors about a file that the user keeps for the web entry in the operator's directory."""

from pathlib import Path

from flightmode.errors import EntryFileWrong
from flightmode.pki.private_files import check_private
from flightmode.shell_template import sh


def require_private_file(path: Path, why: str) -> None:
    """Raise EntryFileWrong if the file is missing, and FileUnsafe if others may read it."""
    if not path.exists():
        raise wrong_file_error(path, f"{path} is missing: {why} there, with mode 0600")
    check_private(path)


def wrong_file_error(path: Path, text: str) -> EntryFileWrong:
    """Return the error for a file that the user must edit."""
    return EntryFileWrong(text, hint=sh(t"sensible-editor {path}"))
