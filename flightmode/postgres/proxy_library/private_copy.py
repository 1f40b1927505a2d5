"""Makes a copy of an installed PostgreSQL that has the library, and leaves the original unchanged.

PostgreSQL finds its directories relative to its program.  So a few programs are copied, and all else is a link.
"""

import hashlib
import os
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresCommandFailed
from flightmode.path_exists import path_exists
from flightmode.postgres.proxy_library.build import compile_library, compute_build_id, has_current_library
from flightmode.postgres.proxy_library.cache_dir import default_cache_dir, lock_cache_dir
from flightmode.postgres.proxy_library.failure import LibraryBuildFailed
from flightmode.postgres.proxy_library.installation import PostgresInstallation, read_installation
from flightmode.process import durable_write

# Each of these would follow a link, and then use the original's directories.
_COPIED_PROGRAMS: Final = ("postgres", "pg_ctl", "pg_config")
_CONDA_PATH_BYTES: Final = 255


def bin_dir_with_library(bin_dir: Path, flags: Sequence[str] = (), cache: Path | None = None) -> Path:
    """Return programs like those in `bin_dir`, whose server can load the library.

    That is `bin_dir` itself if it has this build.  Otherwise it is a copy, which later calls reuse.
    `flags` go to the compiler.  Processes may call this at the same time.  Raises PostgresCommandFailed.
    """
    try:
        return _find_or_make_copy(bin_dir, flags, cache)
    except LibraryBuildFailed as failure:
        raise PostgresCommandFailed(str(failure), hint=failure.hint) from failure


def _find_or_make_copy(bin_dir: Path, flags: Sequence[str], cache: Path | None) -> Path:
    postgres = read_installation(bin_dir)
    if has_current_library(postgres, flags):
        return bin_dir
    cache = cache or default_cache_dir()
    prefix = Path(os.path.commonpath((postgres.bin_dir, postgres.modules_dir, postgres.share_dir)))
    home = cache / _name_copy(postgres, flags)
    modules_dir = home / postgres.modules_dir.relative_to(prefix)
    programs = [postgres.bin_dir / name for name in _COPIED_PROGRAMS]
    with lock_cache_dir(cache):
        # Each call adds what is missing: a cleaner of /var/tmp removes single files, and users add extensions.
        _link_tree(prefix, home, (*programs, postgres.library))
        unfinished = home / "unfinished"
        for original in (*programs, postgres.library):
            copy = home / original.relative_to(prefix)
            if path_exists(copy):
                continue
            if original == postgres.library:
                compile_library(postgres, unfinished, cache, flags)
            else:
                _copy_program(original, unfinished, postgres.modules_dir, modules_dir)
            durable_write.rename(unfinished, copy)
    return home / postgres.bin_dir.relative_to(prefix)


def _name_copy(postgres: PostgresInstallation, flags: Sequence[str]) -> str:
    changed_ns = (postgres.bin_dir / "postgres").stat().st_mtime_ns
    identity = (str(postgres.bin_dir), changed_ns, compute_build_id(postgres, flags))
    return f"copy-{hashlib.sha256(repr(identity).encode()).hexdigest()[:16]}"


def _copy_program(original: Path, copy: Path, old_modules_dir: Path, new_modules_dir: Path) -> None:
    """Copy a program.  One of conda has fixed paths, with zeros behind them as room for another path."""
    old, new = bytes(old_modules_dir), bytes(new_modules_dir)
    program = original.read_bytes()
    if len(new) < _CONDA_PATH_BYTES:
        program = program.replace(old.ljust(_CONDA_PATH_BYTES, b"\0"), new.ljust(_CONDA_PATH_BYTES, b"\0"))
    copy.touch(mode=0o700)
    copy.write_bytes(program)
    copy.chmod(0o755)


def _link_tree(original: Path, copy: Path, left_out: Collection[Path]) -> None:
    """Fill `copy` with links.  The directories above the files in `left_out` become real ones."""
    copy.mkdir(mode=0o755, exist_ok=True)
    copy.chmod(0o755)
    own = {path.relative_to(original).parts[0] for path in left_out if original in path.parents}
    present = set(os.listdir(original)) if path_exists(original) else set()
    for name in present - own - set(os.listdir(copy)):
        (copy / name).symlink_to(original / name)
    for name in own:
        if original / name not in left_out:
            _link_tree(original / name, copy / name, left_out)
