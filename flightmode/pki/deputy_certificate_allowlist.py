"""The list of the deputies' certificates that the nodes admit, and of the people who were removed.

It is a file among the secrets, so `provision` brings it to every node, and `regain` finds it there.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import FileMissing
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import make_private_directory, read_private_text, write_private
from flightmode.shell_template import sh

ADMISSIONS: Final = "admissions"


@dataclass(frozen=True, slots=True)
class DeputyAdmission:
    """What counts for one person."""

    fingerprints: tuple[str, ...] = ()
    """The SHA-256 fingerprints of their certificates."""
    removed_wall_s: float = 0.0
    """When they were last removed.  Their links and acknowledgements from before that are void."""


def read_admissions(secrets_dir: Path) -> dict[str, DeputyAdmission]:
    """Read the list, by the people's keys in flightmode.toml.  Raises FileMissing, FileUnsafe.

    A cluster of release 0.1 has no list yet, which counts as an empty one.
    """
    path = secrets_dir / ADMISSIONS
    if not path_exists(path):
        return {}
    try:
        return {
            key: DeputyAdmission(tuple(map(str, each["fingerprints"])), float(each["removed_wall_s"]))
            for key, each in json.loads(read_private_text(path)).items()
        }
    except ValueError, TypeError, KeyError, AttributeError:
        text = f"{path} is damaged: restore it from a copy, like that among a node's secrets"
        raise FileMissing(text, hint=sh(t"sensible-editor {path}")) from None


def write_admissions(secrets_dir: Path, admissions: Mapping[str, DeputyAdmission]) -> None:
    """Replace the list."""
    make_private_directory(secrets_dir)
    text = json.dumps({key: asdict(each) for key, each in admissions.items()}, indent=2)
    write_private(secrets_dir / ADMISSIONS, f"{text}\n")
