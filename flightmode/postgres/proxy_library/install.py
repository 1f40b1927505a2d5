"""Installs the library into a node's PostgreSQL.  `proxy_library_steps.py` gives this program to the node.

install|check|remove BIN_DIR POSTGRES_USER
"""

import os
import pwd
import sys
from pathlib import Path
from typing import Final

from flightmode.postgres.proxy_library.build import compile_library, has_current_library
from flightmode.postgres.proxy_library.cache_dir import default_cache_dir, lock_cache_dir
from flightmode.postgres.proxy_library.failure import LibraryBuildFailed
from flightmode.postgres.proxy_library.installation import LIBRARY_NAME, PostgresInstallation, read_installation
from flightmode.postgres.proxy_library.trial_login import try_login
from flightmode.process import durable_write

_DRAFT: Final = f"{LIBRARY_NAME}_draft.so"
_WAY_OUT: Final = "To go on without the library, set proxy.server_library = false"


def install_library(postgres: PostgresInstallation, user: str, cache: Path) -> None:
    """Build, try and install the library, unless it is current.  Raises LibraryBuildFailed, OSError.

    A failure leaves the old file in place.  Sessions that have loaded the old one keep it.
    """
    with lock_cache_dir(cache):
        if has_current_library(postgres):
            return
        # Outside `plugins`, only a superuser can load it.
        draft = postgres.modules_dir / _DRAFT
        try:
            compile_library(postgres, draft, cache)
            try_login(postgres.bin_dir, _DRAFT, user)
            postgres.library.parent.mkdir(mode=0o755, exist_ok=True)
            postgres.library.parent.chmod(0o755)
            durable_write.rename(draft, postgres.library)
        finally:
            draft.unlink(missing_ok=True)


def _become_owner(*paths: Path) -> None:
    """Give up root if another user owns a part of these paths.  That user could make root run or write anything."""
    parts = (part for path in paths for form in (path, path.resolve()) for part in (*reversed(form.parents), form))
    owner = next((uid for part in parts if os.path.lexists(part) and (uid := part.lstat().st_uid)), 0)
    if owner and os.geteuid() == 0:
        os.setgroups([])
        os.setgid(pwd.getpwuid(owner).pw_gid)
        os.setuid(owner)


def main() -> None:
    """Carry out one order.  `check` changes nothing, and fails unless the library is current."""
    order, directory, user = sys.argv[1:]
    try:
        _become_owner(Path(directory, "postgres"), Path(directory, "pg_config"))
        postgres = read_installation(Path(directory))
        _become_owner(postgres.library.parent)
        if order == "install":
            install_library(postgres, user, default_cache_dir())
        elif order == "remove":
            postgres.library.unlink(missing_ok=True)
        elif not has_current_library(postgres):
            sys.exit(f"{postgres.library} is missing or outdated")
    except (LibraryBuildFailed, OSError) as failure:
        sys.exit(f"{failure}\n{_WAY_OUT}")
