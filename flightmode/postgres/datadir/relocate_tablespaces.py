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

from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.process.drop_root_file_rights import limit_thread_to_user

_LINKS: Final = "pg_tblspc"
_VERSIONS: Final = "PG_*"
"""The subdirectory that PostgreSQL makes in a tablespace's directory."""
_CLAIM: Final = "flightmode.restoring"
_OURS: Final = re.compile(r"/flightmode-[0-9a-f]{16}$")


def read_tablespace_dirs(data_dir: Path) -> dict[str, Path]:
    """Return each tablespace's directory, by OID."""
    room = data_dir / _LINKS
    found = sorted(room.iterdir()) if path_exists(room) else ()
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


def claim_tablespace_dir(data_dir: Path, room: Path, place: Path) -> bool:
    """Reserve `place` for the restore in `room`, whose WAL makes a tablespace there.  False: it can't have it.

    A node with data lends no directory, because its server may make a tablespace there at any time.
    The room and the directory link to each other, so that the claim outlives this process.
    """
    if place in _list_claims(room):
        return True
    try:
        if not durable_file_operations.is_empty(data_dir) or any(place.glob(_VERSIONS)):
            return False
        (room / f"{_CLAIM}-{secrets.token_hex(8)}").symlink_to(place)
        durable_file_operations.sync_directory(room)
        (place / _CLAIM).symlink_to(room)
        durable_file_operations.sync_directory(place)
    except OSError:
        return False
    return True


def _list_claims(room: Path) -> set[Path]:
    places = (each.readlink() for each in room.glob(f"{_CLAIM}-*") if each.is_symlink())
    return {each for each in places if os.path.realpath(each / _CLAIM) == os.path.realpath(room)}


def release_tablespace_dirs(config: PostgresConfig, room: Path) -> None:
    """End the claims of a stopped restore.  Delete its files there, unless they have become the node's data."""
    # PostgreSQL's user can change the links.
    with limit_thread_to_user(config.uid, config.gid, reads_all=True):
        for place in _list_claims(room):
            if str(place) not in _list_used_dirs(config.data_dir):
                for each in place.glob(_VERSIONS):
                    shutil.rmtree(each)
            (place / _CLAIM).unlink()


def _list_used_dirs(data_dir: Path) -> set[str]:
    """Return the tablespace directories of the live data, and of the data that is kept beside it."""
    rooms = data_dir.parent.glob(f"{data_dir.name}*/{_LINKS}")
    return {str(place) for room in rooms for place in read_tablespace_dirs(room.parent).values()}


def move_restored_tablespaces(config: PostgresConfig, restored: Path, data_dir: Path) -> None:
    """Move the tablespaces of a stopped, restored server to their final place beside `data_dir`.

    A tablespace in a claimed directory stays there.  That may be another mount, even of the same disk.
    """
    for number, place in read_tablespace_dirs(restored).items():
        if not place.resolve().is_relative_to(restored.parent.resolve()):
            continue
        home = data_dir.with_name(f"{data_dir.name}.spaces") / number
        for each in (home.parent, home):
            each.mkdir(mode=0o700, exist_ok=True)
            durable_file_operations.chown_to_postgres(config, each)
        settled = home / f"flightmode-{secrets.token_hex(8)}"
        link = restored / _LINKS / number
        place.rename(settled)
        link.unlink()
        link.symlink_to(settled)
        for each in (home, link.parent):
            durable_file_operations.sync_directory(each)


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
    if not path_exists(begun):
        return
    used = _list_used_dirs(data_dir)
    for place in begun.read_text().splitlines():
        if place not in used and "\0" not in place:
            shutil.rmtree(place, ignore_errors=True)
    durable_file_operations.remove(begun)
