"""The directory of a disaster drill's copy, with its own CA, passwords and known hosts.

It lies outside production's directory, and never holds a key of the storage.
"""

import os
import shutil
from pathlib import Path
from typing import Final

from flightmode.errors import PlaceUnusable, RequestWrong, typed
from flightmode.model.order_keys import ORDER_KEY
from flightmode.operations.init import renew_cluster
from flightmode.operations.local.cluster_dir import ClusterDir, place
from flightmode.parts.drills.disaster.copy_config import is_name_of_copy
from flightmode.pki import Authority, make_secrets

_TOML: Final = "flightmode.toml"


def home_of_copies() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state).absolute() / "flightmode" / "disaster"


def copies_left() -> list[str]:
    """Return the names of the copies that have not been removed."""
    found = (each.parent.name for each in home_of_copies().glob(f"*/{_TOML}"))
    return sorted(filter(is_name_of_copy, found))


def make_directory(name: str, toml: str) -> ClusterDir:
    """Create the directory.  Raises PlaceUnusable."""
    home = home_of_copies() / name
    try:
        home.mkdir(mode=0o700, parents=True)
        Authority.create(name).save(home / "ca")
        make_secrets(home / "secrets", (ORDER_KEY,))
        (home / _TOML).write_text(toml)
    except OSError as wrong:
        text = f"can't write to {home}: {wrong.strerror}. XDG_STATE_HOME chooses another place"
        raise PlaceUnusable(text, hint=f"ls -ld {typed(home.parent)}") from None
    made = renew_cluster(home)
    return ClusterDir(made.config, made.path)


def copy_named(name: str) -> ClusterDir:
    """Open the directory of a copy, and never any other.  Raises RequestWrong."""
    left = copies_left()
    if name in left:
        copy = place(home_of_copies() / name / _TOML)
        if copy.config.cluster.name == name:
            return copy
    choices = f"choose from: {', '.join(left)}" if left else "none is left"
    text = f"{home_of_copies()} has no copy {name!r}; {choices}"
    raise RequestWrong(text, hint="flightmode drill disaster --help")


def delete_directory(copy: ClusterDir) -> None:
    shutil.rmtree(home_of_copies() / copy.config.cluster.name)


def removal_command(name: str) -> str:
    """Return what to type to remove a copy."""
    return f"flightmode drill disaster --remove {name}"
