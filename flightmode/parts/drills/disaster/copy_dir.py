"""The directory of a disaster drill's copy, with its own CA, passwords and known hosts.

It lies outside production's directory, and never holds a key of the storage.
"""

import os
import shutil
from pathlib import Path
from typing import Final

from flightmode.errors import DirectoryUnwritable, RequestWrong
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.operations.init import reissue_certificates
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.parts.drills.disaster.copy_config import is_copy_name
from flightmode.pki import CertificateAuthority, create_missing_secrets
from flightmode.process import durable_write
from flightmode.shell_template import sh

_TOML: Final = "flightmode.toml"


def copies_root_dir() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state).absolute() / "flightmode" / "disaster"


def list_leftover_copies() -> list[str]:
    """Return the names of the copies that have not been removed."""
    found = (each.parent.name for each in copies_root_dir().glob(f"*/{_TOML}"))
    return sorted(filter(is_copy_name, found))


def make_directory(name: str, toml: str) -> ClusterDir:
    """Create the directory.  Raises PlaceUnusable."""
    home = copies_root_dir() / name
    try:
        home.mkdir(mode=0o700, parents=True)
        CertificateAuthority.create(name).save(home / "ca")
        create_missing_secrets(home / "secrets", (ORDER_KEY,))
        durable_write.write_file(home / _TOML, toml, 0o644)
        durable_write.sync_directory(home.parent)
    except OSError as wrong:
        text = f"can't write to {home}: {wrong.strerror}. XDG_STATE_HOME chooses another place"
        raise DirectoryUnwritable(text, hint=sh(t"ls -ld {home.parent}")) from None
    made = reissue_certificates(home)
    return ClusterDir(made.config, made.path)


def open_copy_dir(name: str) -> ClusterDir:
    """Open the directory of a copy, and never any other.  Raises RequestWrong."""
    left = list_leftover_copies()
    if name in left:
        copy = load_cluster_dir(copies_root_dir() / name / _TOML)
        if copy.config.cluster.name == name:
            return copy
    choices = f"choose from: {', '.join(left)}" if left else "none is left"
    text = f"{copies_root_dir()} has no copy {name!r}; {choices}"
    raise RequestWrong(text, hint="flightmode drill disaster --help")


def delete_directory(copy: ClusterDir) -> None:
    shutil.rmtree(copies_root_dir() / copy.config.cluster.name)


def removal_command(name: str) -> str:
    """Return what to type to remove a copy."""
    return sh(t"flightmode drill disaster --remove {name}")
