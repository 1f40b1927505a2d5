"""Decides which secrets a node gets, and copies them into the node's directory."""

import shutil
from pathlib import Path
from typing import Final

from flightmode.config.derive_entry_site import CA_SECRET, CERTIFICATE_SECRET, DNS_SECRET
from flightmode.model import floating_address
from flightmode.model.member import NodeKind
from flightmode.pki.passwords import BOTH
from flightmode.pki.private_files import make_private_directory
from flightmode.provision.secret_catalog import ALL_SECRETS, SecretHolder, find_secret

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


def copy_secrets_to_node_dir(home: Path, name: str, kind: NodeKind) -> None:
    """Copy the secrets of the operator's directory to nodes/NAME, if such a node needs them.

    A witness gets only known names, because an editor may leave a copy like `backup-key~` there.
    """
    mine, withheld = home / "nodes" / name / "secrets", list_withheld_secrets(kind)
    make_private_directory(mine.parent)

    def left_out(_: str, names: list[str]) -> list[str]:
        return [each for each in names if CERTIFICATE_SECRET in each or (withheld and not _is_for_a_witness(each))]

    shutil.copytree(home / "secrets", mine, dirs_exist_ok=True, ignore=left_out)
    for each in withheld:
        (mine / each).unlink(missing_ok=True)


def _is_for_a_witness(name: str) -> bool:
    secret = find_secret(name)
    return name == CA_SECRET or (secret is not None and SecretHolder.WITNESS in secret.holders)
