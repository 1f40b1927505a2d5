"""Decides which secrets a node gets, and copies them into the node's directory."""

import hashlib
import os.path
import stat
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from flightmode.alerts.secret_names import HEARTBEAT_SECRET
from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import CA_SECRET, DNS_SECRET
from flightmode.errors import BundleMissing
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.model.web import floating_address, staging_site
from flightmode.pki.passwords import BOTH, SECRETS
from flightmode.pki.private_files import make_private_directory, write_private
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.process import durable_write
from flightmode.provision.credentials.read_config_referenced_files import read_named_files
from flightmode.provision.credentials.secret_catalog import ALL_SECRETS, NOT_SECRET, SecretHolder, find_secret
from flightmode.shell_template import sh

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
    return _list_names_in_secrets(home, (Path(each.source) for each in named))


def _list_names_in_secrets(home: Path, paths: Iterable[Path]) -> list[str]:
    names = (each.name for each in paths if each.parent.resolve() == (home / "secrets").resolve())
    return [each for each in dict.fromkeys(names) if not _is_for_a_node(each, NodeKind.DATABASE)]


def remove_private_copies(home: Path, node: str, names: Iterable[str]) -> None:
    """Take these secrets out of nodes/NAME.  They would reach the host again once their setting is gone.

    A copy that differs moves beside its original.  One without an original stays.
    """
    for name in names:
        original, copy = home / "secrets" / name, home / "nodes" / node / "secrets" / name
        if not _are_readable(original, copy) or copy.samefile(original):
            continue
        if not is_blank(copy) and (content := copy.read_bytes()) != original.read_bytes():
            write_private(original.with_name(f"{name}.{node}-{hashlib.sha256(content).hexdigest()[:8]}"), content)
        durable_write.remove_file(copy)


def list_copy_conflicts(home: Path, node: str, named: Collection[str]) -> Iterator[str]:
    """Describe the copies in nodes/NAME that contradict secrets/.  Each sentence continues after the node's name.

    Earlier releases sent the copy, so people edited either file.  Their times don't tell which is right.
    """
    originals, copies = home / "secrets", home / "nodes" / node / "secrets"
    for original, copy in ((originals / name, copies / name) for name in (ENVIRONMENT, *named)):
        if _are_readable(original, copy) and not is_blank(copy) and copy.read_bytes() != original.read_bytes():
            yield (
                f"has a different copy of {original.name}. Put the right content into {original}. "
                f"Then delete the copy: `{sh(t'rm {copy}')}`"
            )
    for original, copy in ((originals / name, copies / name) for name in (HEARTBEAT_SECRET, ENVIRONMENT, *named)):
        if _are_readable(copy) and not os.path.exists(original):
            yield (
                f"has a copy of {original}, which is missing. If you still need the file, put the right content there. "
                f"If nodes need different ones, read docs/how-to/files.md first. Then run `{sh(t'rm {copy}')}`"
            )


def refuse_copy_conflicts(config: Config, toml: Path) -> None:
    """Raise BundleMissing if `list_copy_conflicts` finds one for any node."""
    home, problems = toml.parent, list[str]()
    for node in config.nodes:
        named = list_named_secrets(home, read_named_files(config, toml, node))
        problems += (f"{node} {each}" for each in list_copy_conflicts(home, node, named))
    if problems:
        raise BundleMissing("\n  ".join(problems), hint=sh(t"ls -l {home}/nodes/*/secrets"))


def _are_readable(*paths: Path) -> bool:
    return all(os.path.isfile(each) and os.access(each, os.R_OK) for each in paths)


def copy_secrets_to_node_dir(home: Path, name: str, kind: NodeKind, named: Collection[str] = ()) -> None:
    """Copy the secrets of the operator's directory to nodes/NAME, if such a node needs them.

    A node gets only known names: the user keeps other secrets there, and an editor may leave `backup-key~`.
    A database node also gets those in `named`, which an installation by hand needs.
    """
    mine = home / "nodes" / name / "secrets"
    make_private_directory(mine.parent)
    make_private_directory(mine)
    extra = named if kind is NodeKind.DATABASE else ()
    # The user may have edited these: see `list_copy_conflicts`.
    kept = [each for each in (ENVIRONMENT, *extra) if (mine / each).exists() and not is_blank(mine / each)]
    # The copy may be all that is left of a damaged password.
    kept += [each for each in SECRETS if is_blank(home / "secrets" / each)]
    for original in sorted((home / "secrets").iterdir()):
        if original.name not in kept and (_is_for_a_node(original.name, kind) or original.name in extra):
            durable_write.write_file(mine / original.name, original.read_bytes(), stat.S_IMODE(original.stat().st_mode))
    for each in list_withheld_secrets(kind):
        durable_write.remove_file(mine / each)


def is_blank(path: Path) -> bool:
    """Whether a file is empty or has only NUL bytes, as a power cut leaves one that was not flushed."""
    return _are_readable(path) and not path.read_bytes().strip(b"\0")


def _is_for_a_node(name: str, kind: NodeKind) -> bool:
    secret = find_secret(name)
    holders = () if secret is None else secret.holders
    if kind is NodeKind.WITNESS:
        return name == CA_SECRET or SecretHolder.WITNESS in holders
    return name in NOT_SECRET or SecretHolder.DATABASE in holders
