"""The file flightmode.toml itself, and the certificates beside it."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from flightmode.errors import ConfigMissing, FileMissing, NodeUnnamed, typed
from flightmode.model.text_file import decoded

DEFAULT_CONFIG: Final = Path("/etc/flightmode/flightmode.toml")


def known(name: str, nodes: Mapping[str, object]) -> str:
    """The name, if there is such a node.  Raises NodeUnnamed."""
    if name in nodes:
        return name
    raise NodeUnnamed(f"there is no node {name!r}; choose from: {', '.join(nodes)}")


def certificate_in(given: Path | None, said: Path, toml: Path) -> tuple[Path, str]:
    """The directory and the stem of the certificate by which a person speaks.

    As given; else as flightmode.toml says; else `operator/` beside it, as `init` makes it.
    Raises FileMissing: one of these is there, and closed to whoever runs this.
    """
    places = [given] if given is not None else [said, toml.parent / "operator"]
    for directory in places:
        for stem in ("client", "node"):
            if os.path.exists(directory / f"{stem}.crt"):  # False also where we may not look
                return directory, stem
    for directory in places:
        if os.path.isdir(directory) and not os.access(directory, os.X_OK, effective_ids=True):
            text = f"no permission to read the certificates in {directory}: run this as its owner"
            raise FileMissing(text, hint=f"sudo flightmode status --config {toml}")
    return places[0], "client"


def text_of(path: Path) -> str:
    """What the file holds.  Raises ConfigMissing."""
    try:
        return decoded(path.read_bytes())
    except FileNotFoundError:
        if path == DEFAULT_CONFIG:
            text = f"there is no {path}: give the path with --config or FLIGHTMODE_CONFIG"
            raise ConfigMissing(text, hint="find ~ -name flightmode.toml") from None
        raise ConfigMissing(f"there is no {path}") from None
    except ValueError as wrong:
        text = f"{path} can't be read: {wrong}"
        raise ConfigMissing(text, hint=f"sensible-editor {typed(path)}") from None
    except OSError as wrong:
        raise ConfigMissing(f"{path} can't be read: {wrong}", hint=f"ls -l {typed(path)}") from None
