"""Decides which secrets a node gets, and copies them into the node's directory."""

import hashlib
import os.path
import shutil
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from flightmode.config import Config
from flightmode.config.derive_entry_site import CA_SECRET, DNS_SECRET
from flightmode.errors import shell_quote
from flightmode.model import floating_address, staging_site
from flightmode.model.config_referenced_file import NamedFile
from flightmode.model.member import NodeKind
from flightmode.pki.passwords import BOTH
from flightmode.pki.private_files import make_private_directory, write_private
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


def list_named_secrets(home: Path, named: Iterable[NamedFile]) -> list[str]:
    """Those of the named files that are the user's own in secrets/."""
    return _list_names_in_secrets(home, (Path(each.source) for each in named if os.path.exists(each.source)))


def _list_names_in_secrets(home: Path, paths: Iterable[Path]) -> list[str]:
    names = (each.name for each in paths if each.parent.resolve() == (home / "secrets").resolve())
    return [each for each in names if not _is_for_a_node(each, NodeKind.DATABASE)]


def remove_private_copies(home: Path, node: str, names: Iterable[str]) -> None:
    """Take these secrets out of nodes/NAME.  They would reach the host again once their setting is gone.

    A copy that differs moves beside its original.  One without an original stays.
    """
    for name in names:
        original, copy = home / "secrets" / name, home / "nodes" / node / "secrets" / name
        if not _are_readable(original, copy) or copy.samefile(original):
            continue
        if (content := copy.read_bytes()) != original.read_bytes():
            write_private(original.with_name(f"{name}.{node}-{hashlib.sha256(content).hexdigest()[:8]}"), content)
        copy.unlink(missing_ok=True)


def describe_copy_conflict(home: Path, node: str, name: str) -> str:
    """Say what to do if this secret differs from its copy in nodes/NAME.  Otherwise return an empty text.

    Earlier releases sent the copy, so people edited either file.  Their times don't tell which is right.
    """
    original, copy = home / "secrets" / name, home / "nodes" / node / "secrets" / name
    if not _are_readable(original, copy) or copy.read_bytes() == original.read_bytes():
        return ""
    copies = f"{shell_quote(home)}/nodes/*/secrets/{shell_quote(name)}"
    return f"{original} differs from its copy {copy}. Put the right content into the first, and run `rm {copies}`"


def _are_readable(*paths: Path) -> bool:
    return all(os.path.isfile(each) and os.access(each, os.R_OK) for each in paths)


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
