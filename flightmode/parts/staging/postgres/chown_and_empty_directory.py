"""Changes the owner of a staging copy's directory, and empties it."""

import os
import shutil
from contextlib import nullcontext
from pathlib import Path

from flightmode.postgres.system import postmaster
from flightmode.process.drop_root_file_rights import limit_thread_to_user


def keep_only_data(data_dir: Path) -> None:
    """Delete all that is not PostgreSQL's own storage: settings, access rules, keys and logs."""
    for each in data_dir.iterdir():
        name = each.name
        stores = name in ("base", "global") or (name.startswith("pg_") and name != "pg_log")
        if not (name == "PG_VERSION" or (stores and each.is_dir())):
            _delete(each)


def delete_statement_stats(data_dir: Path) -> None:
    """Delete a stopped server's activity statistics, with the texts of pg_stat_statements."""
    for name in ("pg_stat", "pg_stat_tmp"):
        _delete_contents(data_dir / name)


def change_owner(home: Path, giver: int, uid: int, gid: int) -> None:
    """Give everything below `home` from `giver` to another user.  Needs root.

    If this is interrupted, the owner of `home` can still delete all of it.  For that, the new
    owner's group gets every directory before the first owner changes.
    """
    # By descriptors, because a process of that user could replace a directory with a link.
    with limit_thread_to_user(0, 0):
        for _, _, _, directory in os.fwalk(home, topdown=False):
            _check_owner(home, directory, giver)
            os.chown(directory, -1, gid)
            os.chmod(directory, 0o770)
        for _, _, names, directory in os.fwalk(home):
            _check_owner(home, directory, giver)
            os.chown(directory, uid, gid)
            for name in names:
                os.chown(name, uid, gid, dir_fd=directory, follow_symlinks=False)
            os.chmod(directory, 0o700)


def _check_owner(home: Path, directory: int, uid: int) -> None:
    """A link above `home` could lead anywhere."""
    if os.fstat(directory).st_uid != uid:
        raise PermissionError(f"{home} leads to a directory of another user")


def empty_as_owner(home: Path) -> None:
    """Like `empty_directory`, but root has only the rights of the directory's owner."""
    above = os.open(home.parent, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        found = os.lstat(home.name, dir_fd=above)
    except FileNotFoundError:
        return
    finally:
        os.close(above)
    limit = limit_thread_to_user(found.st_uid, found.st_gid, reads_all=True)
    with limit if found.st_uid != 0 else nullcontext():
        empty_directory(home)


def stop_server(home: Path) -> None:
    """End the server in `home`, and remove its lock files.

    After a reboot, the pid in a lock file may be that of another process.
    """
    try:
        # A link could lead to the cluster's own server, also one that is made while we wait.
        number = os.open(home / "data", os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
    except FileNotFoundError, NotADirectoryError:
        return
    try:
        data_dir = Path(f"/proc/self/fd/{number}")
        postmaster.kill_all_processes(data_dir)
        for lock in (data_dir / "postmaster.pid", *home.glob(".s.PGSQL.*.lock")):
            lock.unlink(missing_ok=True)
    finally:
        os.close(number)


def empty_directory(home: Path) -> None:
    """End the server in `home`, and delete all that is in it.  Raises OSError."""
    if home.exists():
        stop_server(home)
        _delete_contents(home)


def _delete_contents(directory: Path) -> None:
    if directory.is_symlink():
        raise NotADirectoryError(f"{directory} is a link")
    for each in directory.iterdir():
        _delete(each)


def _delete(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
