"""Reads the files that flightmode.toml names for the hosts, on the operator's machine."""

import os.path
import ssl
import tomllib
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.file_path_settings import COPIED_TO_THE_HOSTS, find_settings
from flightmode.errors import FileUnsafe
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.model.text.text_file import decode_text_file
from flightmode.pki.private_files import check_private


def read_named_files(config: Config, toml: Path, machine: str, unsaved: bytes = b"") -> tuple[NamedFile, ...]:
    """Read all of them.  A missing or bad one is no error yet, because a host may have its own.

    The paths come from the text: `config` no longer tells relative ones from absolute ones.
    `unsaved` is the content of a flightmode.toml that is not written yet.
    """
    table, found = tomllib.loads(decode_text_file(unsaved or toml.read_bytes())), []
    for pattern, use in COPIED_TO_THE_HOSTS.items():
        for keys, written in find_settings(table, pattern) if use.is_used(config) else ():
            source = os.path.abspath(toml.parent / written.replace("{node}", machine))
            content, problem = _read_normalized_text(Path(source), has_certificates=use.has_certificates)
            found.append(NamedFile(keys, written, use.reader, source, content, problem))
    return tuple(found)


def _read_normalized_text(path: Path, *, has_certificates: bool) -> tuple[bytes | None, str]:
    """Return the content as UTF-8 with Unix line ends, or else what is wrong with it."""
    if not os.path.exists(path):
        return None, ""
    if not path.is_file():
        return None, f"{path} is not a file"
    try:
        text = decode_text_file(path.read_bytes())
        if has_certificates:
            # The library refuses any other character, also in a comment.
            plain = text.encode("ascii", "ignore").decode() or "-"
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=plain)
        else:
            check_private(path)
    except FileUnsafe as wrong:
        return None, f"{wrong.message}. Run `{wrong.hint_text}`"
    except ssl.SSLError:
        return None, f"{path} has no certificate: it needs the PEM format, with BEGIN CERTIFICATE"
    except OSError as wrong:
        return None, f"{path} can't be read: {wrong.strerror}"
    except ValueError as wrong:
        return None, f"{path} can't be used: {wrong}"
    return text.encode(), ""
