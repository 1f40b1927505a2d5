"""Places the tablespaces of a clone or a restore.

A copy must never share a tablespace with the data beside it (I10).  So each copy gets its own
subdirectory in the tablespace's directory.  Only the links in its data directory point there.
"""

import os
import re
import secrets
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_LINKS: Final = "pg_tblspc"
_OURS: Final = re.compile(r"/flightmode-[0-9a-f]{16}$")


def read_tablespace_dirs(data_dir: Path) -> dict[str, Path]:
    """Return each tablespace's directory, by OID."""
    room = data_dir / _LINKS
    found = sorted(room.iterdir()) if room.is_dir() else ()
    return {each.name: each.readlink() for each in found if each.is_symlink()}


def map_to_new_dirs(data_dir: Path, theirs: Iterable[str]) -> Mapping[str, str]:
    """Map each tablespace directory of the source to a new directory for the copy.

    It is inside the same directory if this machine has it, or else beside the data directory.
    """
    name, found = f"flightmode-{secrets.token_hex(8)}", {}
    for number, each in enumerate(sorted(theirs)):
        home = Path(_OURS.sub("", each))
        if not (home.is_dir() and os.access(home, os.W_OK | os.X_OK)):
            home = data_dir.with_name(f"{data_dir.name}.spaces") / str(number)
        found[each] = str(home / name)
    return found


def find_tablespaces_at_risk(data_dir: Path, restored: Path, wall_s: float | None) -> tuple[Path, ...]:
    """Return the live tablespaces that recovery up to `wall_s` (None: the end) would write into.

    WAL replay recreates a tablespace that is newer than the backup at its original path, among the
    live data.  A clone's tablespace has another path, and a newer link.
    """
    known = read_tablespace_dirs(restored)
    rooms = data_dir.parent.glob(f"{data_dir.name}*/{_LINKS}")
    found = (each for room in rooms if room.parent != restored for each in room.iterdir())
    return tuple(
        each.readlink()
        for each in found
        if each.is_symlink() and each.name not in known and (wall_s is None or each.lstat().st_mtime <= wall_s)
    )


def move_restored_tablespaces(config: PostgresConfig, restored: Path, data_dir: Path) -> None:
    """Move the tablespaces of a stopped, restored server to their final place beside `data_dir`."""
    for number, place in read_tablespace_dirs(restored).items():
        home = data_dir.with_name(f"{data_dir.name}.spaces") / number
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        for each in (home.parent, home):
            durable_file_operations.chown_to_postgres(config, each)
        settled = home / f"flightmode-{secrets.token_hex(8)}"
        link = restored / _LINKS / number
        place.rename(settled)
        link.unlink()
        link.symlink_to(settled)
        durable_file_operations.sync_directory(home)
        durable_file_operations.sync_directory(link.parent)


def _clone_record_path(data_dir: Path) -> Path:
    """Return the file that lists the directories of a running clone.

    An unfinished clone has no links to them yet.
    """
    return data_dir.with_name(f"{data_dir.name}.clone.spaces")


def prepare_clone_dirs(config: PostgresConfig, theirs: Iterable[str]) -> Mapping[str, str]:
    """Choose and record the directories for a clone, after removing those of an interrupted one."""
    clean_up_clone_dirs(config.data_dir)
    found = map_to_new_dirs(config.data_dir, theirs)
    if found:
        durable_file_operations.write_durably(config, _clone_record_path(config.data_dir), "\n".join(found.values()))
    return found


def clean_up_clone_dirs(data_dir: Path) -> None:
    """Remove the record of a clone, and each of its directories that no data directory links to."""
    begun = _clone_record_path(data_dir)
    if not begun.exists():
        return
    rooms = data_dir.parent.glob(f"{data_dir.name}*/{_LINKS}")
    used = {str(place) for room in rooms for place in read_tablespace_dirs(room.parent).values()}
    for place in begun.read_text().splitlines():
        if place not in used:
            shutil.rmtree(place, ignore_errors=True)
    durable_file_operations.remove(begun)
