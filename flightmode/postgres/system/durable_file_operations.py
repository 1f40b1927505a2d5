"""Atomic, durable file operations in and around the data directory."""

import errno
import glob
import os
import secrets
import shutil
import time
from contextlib import suppress
from pathlib import Path

from flightmode.errors import DataDirModeUnsafe
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.process import durable_write
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.shell_template import sh

_SPARE = "flightmode.spare"
"""A file that reserves disk space.  It is deleted when a settings file needs the space."""
_SPARE_BYTES = 64 << 10
_REPLACED = ".old-"
"""Separates the directory's name from the timestamp in the name of a replaced data directory."""
NEXT = ".next"
"""Ends the name of a restored directory that is about to replace the data directory."""

remove = durable_write.remove_file
sync_directory = durable_write.sync_directory


def write_durably(config: PostgresConfig, path: Path, text: str, mtime_ns: int | None = None) -> None:
    """Write a file durably, with mode 0600, owned by PostgreSQL's user.  Skips unchanged text.

    In the data directory this works on a full disk too.  A primary that has lost its standby to a
    full disk can only continue alone if it can write its settings.

    With `mtime_ns`, the new file has that time from the first moment in which a reader can see it.
    """
    if path_exists(path) and path.read_bytes() == text.encode():
        return
    durable_write.make_directory(path.parent)
    spare = config.data_dir / _SPARE
    try:
        write_for_postgres(config, path, text, mtime_ns)
    except OSError as failure:
        if failure.errno != errno.ENOSPC or path.parent != spare.parent or not path_exists(spare):
            raise
        spare.unlink()
        write_for_postgres(config, path, text, mtime_ns)
    if path.parent == config.data_dir and not path_exists(spare):
        with suppress(OSError):
            # The spare file can't be recreated while the disk is full.
            write_for_postgres(config, spare, secrets.token_hex(_SPARE_BYTES // 2))


def write_for_postgres(config: PostgresConfig, path: Path, text: str | bytes, mtime_ns: int | None = None) -> None:
    """Replace a file by one of PostgreSQL's user, with mode 0600."""
    with durable_write.replacing(path) as file:
        file.write(text.encode() if isinstance(text, str) else text)
        file.flush()
        if mtime_ns is not None:
            os.utime(file.fileno(), ns=(mtime_ns, mtime_ns))
        if os.geteuid() == 0:
            os.fchown(file.fileno(), config.uid, config.gid)


def reset_future_mtime(path: Path) -> None:
    """Reset an mtime that is in the future because the wall clock was set back.

    Otherwise every reload would seem to be older than the file.
    """
    if path_exists(path) and path.stat().st_mtime > time.time():
        os.utime(path)


def chown_to_postgres(config: PostgresConfig, path: Path) -> None:
    """Give the file to PostgreSQL's user, if this process is root.  It follows no link."""
    if os.geteuid() == 0:
        os.chown(path, config.uid, config.gid, follow_symlinks=False)


def copy(source: Path, target: Path) -> None:
    """Copy a file of PostgreSQL with its mode.  `shutil` would follow a link to a secret."""
    with GuardedPath(source).open("rb") as given, GuardedPath(target).open("wb") as made:
        os.fchmod(made.fileno(), os.fstat(given.fileno()).st_mode & 0o777)
        shutil.copyfileobj(given, made, 1 << 20)


def check_owner_and_mode(config: PostgresConfig, data_dir: Path) -> None:
    """Check the data directory's owner and mode.  Raises DataModes.

    PostgreSQL would refuse to start, and would give the reason only in its log.
    """
    found = data_dir.stat()
    if os.geteuid() == 0 and found.st_uid != config.uid:
        owner = f"{config.user}:"
        text = f"{data_dir} does not belong to {config.user}, the user that runs PostgreSQL"
        raise DataDirModeUnsafe(text, hint=sh(t"chown -R {owner} {data_dir}"))
    if found.st_mode & 0o077:
        text = f"{data_dir} is accessible to users other than its owner"
        raise DataDirModeUnsafe(text, hint=sh(t"chmod 700 {data_dir}"))


def create_empty_directory(config: PostgresConfig, path: Path) -> None:
    """Create an empty directory for PostgreSQL's user.  Deletes what an unfinished attempt left."""
    shutil.rmtree(path, ignore_errors=False) if path_exists(path) else None
    path.mkdir(mode=0o700, parents=True)
    chown_to_postgres(config, path)


def set_data_dir_aside(data_dir: Path, suffix: str = "") -> Path:
    """Rename a data directory that a clone replaces.

    It may hold WAL that no other node has (I10).
    """
    cancel_data_dir_swap(data_dir)
    return data_dir.rename(set_aside_path(data_dir, suffix))


def set_aside_path(data_dir: Path, suffix: str = "") -> Path:
    """Return the path for a data directory that is replaced now."""
    stamp = time.strftime("%Y%m%dT%H%M%S", time.gmtime())
    return data_dir.with_name(f"{data_dir.name}{_REPLACED}{stamp}{suffix}")


def cancel_data_dir_swap(data_dir: Path) -> None:
    """Make an in-place restore fail that has not replaced this directory yet (`swap_in_restored_dir.py`)."""
    for waiting in data_dir.parent.glob(f"{glob.escape(data_dir.name)}{_REPLACED}*{NEXT}"):
        # The restore itself may have renamed it first.
        with suppress(FileNotFoundError):
            waiting.rename(waiting.with_suffix(""))


def find_rename_obstacle(data_dir: Path) -> str | None:
    """Return why `set_data_dir_aside` can't rename the directory or would leave its data behind, or None."""
    if data_dir.is_symlink():
        return f"is a link to {data_dir.readlink()}: set postgres.data_dir to that path"
    if data_dir.is_mount():
        return "is a mount point, so a copy can't replace it: use a directory on that disk"
    return None


def list_replaced_data_dirs(data_dir: Path) -> tuple[str, ...]:
    """Return the names of the replaced data directories that still exist, oldest first."""
    found = data_dir.parent.glob(f"{data_dir.name}{_REPLACED}*")
    return tuple(sorted(each.name for each in found if each.is_dir()))


def unfinished_marker_path(data_dir: Path) -> Path:
    """Return the path of the marker for an unfinished rewind.

    It lies beside the data directory, because pg_rewind removes files that its source lacks early
    on (filemap.c), and syncs its writes only at the end.
    """
    return data_dir.with_name(f"{data_dir.name}.unfinished")


def is_empty(path: Path) -> bool:
    """Whether the directory is missing or empty."""
    return not path_exists(path) or next(path.iterdir(), None) is None
