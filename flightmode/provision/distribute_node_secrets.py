"""Decides which secrets a node gets, and copies them into the node's directory."""

import os.path
import shutil
from collections.abc import Collection, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derive_entry_site import CA_SECRET, DNS_SECRET
from flightmode.model import floating_address, staging_site
from flightmode.model.config_referenced_file import NamedFile
from flightmode.model.member import NodeKind
from flightmode.pki.passwords import BOTH
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.provision.read_config_referenced_files import read_named_files
from flightmode.provision.secret_catalog import ALL_SECRETS, NOT_SECRET, SecretHolder, find_secret

_NOT_FOR_A_WITNESS: Final = tuple(
    name
    for each in ALL_SECRETS
    if SecretHolder.DATABASE in each.holders and SecretHolder.WITNESS not in each.holders
    for name in each.names
    if "*" not in name and not name.endswith(BOTH)
)
OF_THE_ENTRY: Final = (DNS_SECRET, CA_SECRET, floating_address.SECRET)
"""Nodes have these only while [entry] uses them."""


def list_withheld_secrets(kind: NodeKind) -> tuple[str, ...]:
    """The secrets that such a node must not have.  `secret_catalog.py` names their holders."""
    return _NOT_FOR_A_WITNESS if kind is NodeKind.WITNESS else ()


def list_private_secrets(config: Config, home: Path) -> tuple[str, ...]:
    """The files of secrets/ that belong among no node's secrets.  Earlier releases copied them there."""
    paths = (config.app.secrets_file, config.app.staging.secrets_file, config.provision.ssh_key)
    names = _list_names_in_secrets(home, (home / each.expanduser() for each in paths if each is not None))
    return (staging_site.SECRET, *names)


def list_named_secrets(config: Config, toml: Path, name: str) -> list[str]:
    """The user's own files in secrets/ that flightmode.toml names for this node."""
    sources = (Path(each.source) for each in read_named_files(config, toml, name))
    return _list_names_in_secrets(toml.parent, filter(os.path.exists, sources))


def _list_names_in_secrets(home: Path, paths: Iterable[Path]) -> list[str]:
    names = (each.name for each in paths if each.parent.resolve() == (home / "secrets").resolve())
    return [each for each in names if not _is_for_a_node(each, NodeKind.DATABASE)]


def update_node_copies(config: Config, toml: Path, name: str) -> None:
    """Update the node's copies of named files in nodes/NAME, and delete those of private secrets.

    Such a copy would reach the host again once its original or its setting is gone.
    One that has no original, is the original behind a link, or was edited by the user, stays.
    """
    home, named = toml.parent, list_named_secrets(config, toml, name)
    for each in (*named, *list_private_secrets(config, home)):
        original, copy = home / "secrets" / each, home / "nodes" / name / "secrets" / each
        if not _are_readable(original, copy) or copy.samefile(original) or _is_edited(copy, original):
            continue
        if each not in named:
            copy.unlink(missing_ok=True)
        elif copy.read_bytes() != original.read_bytes():
            write_private(copy, original.read_bytes())


def check_node_copy(file: NamedFile, home: Path, name: str) -> NamedFile:
    """Return the file, with a problem if sending it would undo an edit of its copy in nodes/NAME."""
    original = Path(file.source)
    copy = home / "nodes" / name / "secrets" / original.name
    if _list_names_in_secrets(home, [original]) and _are_readable(original, copy) and _is_edited(copy, original):
        text = f"{copy} is newer than {original}, and differs: put the right content into the second, and save it"
        return replace(file, content=None, problem=text)
    return file


def _are_readable(*paths: Path) -> bool:
    return all(os.path.isfile(each) and os.access(each, os.R_OK) for each in paths)


def _is_edited(copy: Path, original: Path) -> bool:
    return copy.stat().st_mtime > original.stat().st_mtime and copy.read_bytes() != original.read_bytes()


def copy_secrets_to_node_dir(home: Path, name: str, kind: NodeKind, named: Collection[str] = ()) -> None:
    """Copy the secrets of the operator's directory to nodes/NAME, if such a node needs them.

    A node gets only known names: the user keeps other secrets there, and an editor may leave `backup-key~`.
    A database node also gets those in `named`, which an installation by hand needs.
    """
    mine = home / "nodes" / name / "secrets"
    make_private_directory(mine.parent)
    extra = named if kind is NodeKind.DATABASE else ()

    def left_out(_: str, names: list[str]) -> list[str]:
        return [each for each in names if not (_is_for_a_node(each, kind) or each in extra)]

    shutil.copytree(home / "secrets", mine, dirs_exist_ok=True, ignore=left_out)
    for each in list_withheld_secrets(kind):
        (mine / each).unlink(missing_ok=True)


def _is_for_a_node(name: str, kind: NodeKind) -> bool:
    secret = find_secret(name)
    holders = () if secret is None else secret.holders
    if kind is NodeKind.WITNESS:
        return name == CA_SECRET or SecretHolder.WITNESS in holders
    return name in NOT_SECRET or SecretHolder.DATABASE in holders
