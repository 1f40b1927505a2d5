"""Reads flightmode.toml, and finds the operator's certificate beside it."""

import os
from collections.abc import Mapping
from glob import glob
from pathlib import Path
from typing import Final

from flightmode.errors import ConfigMissing, FileMissing, NodeUnnamed
from flightmode.model.text.text_file import decode_text_file
from flightmode.shell_template import sh

DEFAULT_CONFIG: Final = Path("/etc/flightmode/flightmode.toml")


def list_nearby_configs() -> list[Path]:
    """Return the files that this user's `init` has made in the current directory, or just below.

    There are none on a node, even if this user may not look into the node's own directory.  Beside
    such a file, each other flightmode.toml counts too, because the user may mean that one.
    """
    files = list_configs_below()
    made = (each for each in files if os.path.isdir(each.with_name("operator")))
    return files if any(each.stat().st_uid == os.geteuid() for each in made) else []


def list_configs_below() -> list[Path]:
    """Return each flightmode.toml in the current directory or just below, unless this machine has its own."""
    if os.path.exists(DEFAULT_CONFIG.parent):
        return []
    names = sorted(glob("flightmode.toml") + glob("*/flightmode.toml"))
    return [Path(each) for each in names if os.path.isfile(each)]


def choose_default_config() -> Path:
    """Return this machine's own file, or else the only one nearby.  Raises ConfigMissing."""
    found = list_nearby_configs()
    if found[1:]:
        text = f"there are several clusters here: {', '.join(map(str, found))}. Name one with --config"
        raise ConfigMissing(text, hint=sh(t"flightmode status --config {found[0]}"))
    return found[0] if found else DEFAULT_CONFIG


def require_node(name: str, nodes: Mapping[str, object]) -> str:
    """Return the name if there is such a node.  Raises NodeUnnamed."""
    if name in nodes:
        return name
    raise NodeUnnamed(f"there is no node {name!r}; choose from: {', '.join(nodes)}")


def locate_operator_cert(given: Path | None, said: Path, toml: Path) -> tuple[Path, str]:
    """Return the directory and the file stem of the operator's certificate.

    It looks in `given`, or else in the directory from flightmode.toml and in `operator/`, which
    `init` creates.  Raises FileMissing if such a directory exists but is not accessible.
    """
    own = toml.parent / "operator"
    places = [given] if given is not None else [said, own]
    # A cluster's directory may lie on the witness, whose own certificate orders nothing.
    is_of_machine = not said.absolute().is_relative_to(toml.absolute().parent)
    if given is None and is_of_machine and os.path.exists(own / "client.crt"):
        return own, "client"
    for directory in places:
        for stem in ("client", "node"):
            if os.path.exists(directory / f"{stem}.crt"):  # Also False if access is denied.
                return directory, stem
    for directory in places:
        if os.path.isdir(directory) and not os.access(directory, os.X_OK, effective_ids=True):
            text = f"no permission to read the certificates in {directory}: run this as its owner"
            raise FileMissing(text, hint=sh(t"sudo flightmode status --config {toml}"))
    return places[0], "client"


def read_config_text(path: Path) -> str:
    """Read the file's text.  Raises ConfigMissing."""
    try:
        return decode_text_file(path.read_bytes())
    except FileNotFoundError:
        if path == DEFAULT_CONFIG:
            text = (
                f"there is no {path}. On your own computer, change to the cluster's directory, "
                "or give the path with --config or FLIGHTMODE_CONFIG"
            )
            raise ConfigMissing(text, hint="find ~ -name flightmode.toml") from None
        raise ConfigMissing(f"there is no {path}") from None
    except ValueError as wrong:
        text = f"{path} can't be read: {wrong}"
        raise ConfigMissing(text, hint=sh(t"sensible-editor {path}")) from None
    except OSError as wrong:
        raise ConfigMissing(f"{path} can't be read: {wrong}", hint=sh(t"ls -l {path}")) from None
