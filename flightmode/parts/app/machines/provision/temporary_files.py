"""Gives each unit of the application a /tmp on the disk.  Pure.

`PrivateTmp=` makes a directory in the machine's /tmp, which is in memory on Debian 13 and Ubuntu 26.04.  So another
directory is mounted in its place.  Source: systemd.exec(5), tmpfiles.d(5).
"""

from typing import Final

from flightmode.model.app.app_paths import AppInstance
from flightmode.provision.desired.desired_state import PUBLIC, DesiredFile

_RUNS: Final = "runs"
_CACHE_ROOT: Final = "/var/cache/"


def render_disk_tmp(instance: AppInstance, name: str = "%N", *, is_unique: bool = False) -> str:
    """Render the [Service] lines.  `systemd-run` expands no `%N`, so its callers give a name.

    A name that `is_unique` is never used again.  The user can't remove its empty directory, so systemd-tmpfiles does.
    """
    directory = f"{instance.temporary_dir}/{_RUNS}/{name}" if is_unique else f"{instance.temporary_dir}/{name}"
    return f"""CacheDirectory={directory.removeprefix(_CACHE_ROOT)}
CacheDirectoryMode=0700
BindPaths={directory}:/tmp
ExecStopPost=-/usr/bin/find /tmp -mindepth 1 -delete
"""


def build_cleanup_file(instance: AppInstance) -> DesiredFile:
    """Return the lines for systemd-tmpfiles.  With `!`, a line counts only during a boot."""
    lines = f"R! {instance.temporary_dir}/*\ne {instance.temporary_dir}/{_RUNS} - - - 10d\n"
    return DesiredFile(_name_cleanup_file(instance), lines.encode(), PUBLIC)


def render_tmp_removal(instance: AppInstance) -> str:
    """Return the command that removes all of it, after the units have stopped."""
    return f"rm -rf --one-file-system {instance.temporary_dir} {_name_cleanup_file(instance)}\n"


def _name_cleanup_file(instance: AppInstance) -> str:
    return f"/etc/tmpfiles.d/{instance.user}-tmp.conf"
