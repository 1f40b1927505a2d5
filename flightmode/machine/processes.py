"""Lists Flightmode's processes on this machine, and the installed release."""

from dataclasses import dataclass
from pathlib import Path

from flightmode.model.hosts.host_process_releases import CURRENT, UNIT, HostProcess, identify_process, release_from_path

TOML = Path("/etc/flightmode/flightmode.toml")


@dataclass(frozen=True, slots=True)
class Installation:
    """The release that is started next, and the processes that run now."""

    release: str
    installed_wall_s: float
    processes: tuple[HostProcess, ...]


def inspect_installation(current: Path = Path(CURRENT), proc: Path = Path("/proc")) -> Installation | None:
    """Look at this machine; any user may.  None: `provision` has not installed Flightmode here."""
    if not current.is_symlink():
        return None
    found = (_read_process(each) for each in proc.glob("[0-9]*"))
    release = release_from_path(str(current.readlink()))
    return Installation(release, current.lstat().st_mtime, tuple(filter(None, found)))


def _read_process(directory: Path) -> HostProcess | None:
    """Read one process from /proc.

    Returns None if it is not one of ours, or has exited meanwhile.
    """
    try:
        unit = UNIT.search((directory / "cgroup").read_text(errors="replace"))
        if unit is None:
            return None
        return identify_process(unit[1], (directory / "cmdline").read_text(errors="replace").split("\0"))
    except OSError:
        return None


def provisioned_wall_s(current: Path = Path(CURRENT), toml: Path = TOML) -> float | None:
    """Return when this machine last got a release or a flightmode.toml, or None if it has none."""
    try:
        return max(current.lstat().st_mtime, toml.stat().st_mtime)
    except OSError:
        return None
