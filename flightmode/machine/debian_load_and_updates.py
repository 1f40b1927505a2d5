"""Reads a Debian machine's load and pending updates from /proc and apt."""

import asyncio
import os
import platform
import re
import time
from contextlib import suppress
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from flightmode.machine.pending_update_queries import NEWER_KERNEL, REFRESHING, STALE, UPGRADE, count_security_updates
from flightmode.machine.port import MachineLoad, PendingUpdates
from flightmode.machine.update_turn import IS_AUTOMATIC, count_waiting_updates
from flightmode.model.text.format_duration import humanize_duration
from flightmode.process.landlock import has_landlock

_REBOOT: Final = Path("/run/reboot-required")
_PACKAGES: Final = Path("/run/reboot-required.pkgs")
_UNITS: Final = Path("/etc/systemd/system")
_WITHIN_S: Final = 120.0
_GIVES_WAY: Final = ("nice", "-n", "19")
"""apt needs seconds of a processor, and PostgreSQL may want them."""
_OLD_S: Final = 8 * 86400.0
_LISTS: Final = re.compile("L='(.*)'")
_VALID_UNTIL: Final = re.compile("^Valid-Until: (.*)", re.MULTILINE)
PATH: Final = "/usr/sbin:/usr/bin:/sbin:/bin"
_SETTINGS: Final = ("APT_CONFIG", "DPKG_ADMINDIR")


class DebianMachine:
    """Implements `port.Machine`."""

    def __init__(
        self,
        directory: Path,
        path: str = PATH,
        stale: Path = Path(STALE),
        units: Path = _UNITS,
        *,
        launcher: tuple[str, ...] = (),
    ) -> None:
        """`directory`: whose disk counts.  `path`: where Debian's programs are.  `launcher` starts each of them."""
        self._launcher = launcher
        self._directory, self._path, self._stale, self._units = directory, path, stale, units
        # The first answer of psutil counts from its import.
        psutil.cpu_percent()

    def measure_load(self) -> MachineLoad:
        memory, disk = psutil.virtual_memory(), psutil.disk_usage(str(self._directory))
        cores = psutil.cpu_count() or 1
        return MachineLoad(
            busy_cores=psutil.cpu_percent() / 100 * cores,
            cores=cores,
            memory_used=memory.total - memory.available,
            memory_size=memory.total,
            disk_used=disk.used,
            disk_size=disk.used + disk.free,
            lacks_landlock=not has_landlock(),
            system=_read_system_name(),
        )

    def list_stale_units(self) -> tuple[str, ...]:
        try:
            lines, noted_s = self._stale.read_text().splitlines(), self._stale.stat().st_mtime
        except FileNotFoundError:
            return ()
        noted = (line.partition(" ") for line in lines)
        return tuple(dict.fromkeys(u for u, _, pid in noted if _is_process_running(int(pid), noted_s)))

    async def check_pending_updates(self) -> PendingUpdates:
        reboot, run = _read_reboot_reason(), partial(_run_command, self._path, self._launcher)
        try:
            if await run("sh", "-c", NEWER_KERNEL):
                reboot = reboot or "a newer kernel is installed"
            found = _LISTS.search(await run("apt-config", "shell", "L", "Dir::State::lists/d"))
            told = await run("apt-get", "--simulate", *UPGRADE)
            is_automatic = await run("sh", "-c", IS_AUTOMATIC)
        except (OSError, TimeoutError) as failure:
            reason = "apt does not answer" if isinstance(failure, TimeoutError) else str(failure)
            return PendingUpdates(reboot, unseen=reason)
        lists = Path("/" if found is None else found[1])
        waiting = count_waiting_updates(told, self._units, lists.parent / "periodic") if is_automatic else 0
        return PendingUpdates(reboot, count_security_updates(told) - waiting, _find_apt_list_problem(lists))


def _read_system_name() -> str:
    try:
        release = platform.freedesktop_os_release()
    except OSError:
        return ""
    return f"{release['ID'].capitalize()} {release.get('VERSION_ID', '')}".strip()


def _find_apt_list_problem(lists: Path) -> str:
    """Return why apt's package lists may lack updates, or ""."""
    now_s = time.time()
    with suppress(OSError):
        failing_s = now_s - (lists.parent / "periodic" / Path(REFRESHING).name).stat().st_mtime
        if failing_s > _WITHIN_S:
            return f"apt has failed to refresh its package lists for {humanize_duration(failing_s)}"
    if (old_s := now_s - _last_apt_update_s(lists)) > _OLD_S:
        return f"apt's package lists are {humanize_duration(old_s)} old"
    # To apt, a refresh has succeeded if any source answers.  The list of security updates expires.
    for release in sorted(lists.glob("*Release")):
        with suppress(OSError, ValueError):
            ends = _VALID_UNTIL.search(release.read_text(errors="replace"))
            if ends and (over_s := now_s - parsedate_to_datetime(ends[1]).timestamp()) > 0:
                name = release.name.rpartition("_")[0].rpartition("_")[2]
                ago = humanize_duration(over_s)
                return f"apt has not refreshed its list of {name}, which expired {ago} ago"
    return ""


def _is_process_running(pid: int, noted_s: float) -> bool:
    """Whether the process is there, and is not a later one that has got the same pid."""
    try:
        return psutil.Process(pid).create_time() <= noted_s
    except psutil.NoSuchProcess:
        return False


def _read_reboot_reason() -> str:
    """Read the packages' requests.  A kernel only makes one if unattended-upgrades is there."""
    if not _REBOOT.exists():
        return ""
    packages = _PACKAGES.read_text().split() if _PACKAGES.exists() else []
    return ", ".join(dict.fromkeys(packages)) or "a package asked for it"


def _last_apt_update_s(lists: Path) -> float:
    """When `apt-get update` ran last.  What it fetches has the server's time, and its room ours."""
    return max(each.stat().st_mtime for each in (lists, lists / "partial") if each.exists())


async def _run_command(path: str, launcher: tuple[str, ...], *argv: str) -> str:
    """What it prints.  Changes nothing.  Raises OSError, TimeoutError."""
    settings = {name: each for name, each in os.environ.items() if name in _SETTINGS}
    process = await asyncio.create_subprocess_exec(
        *launcher,
        *_GIVES_WAY,
        *argv,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={"LC_ALL": "C", "PATH": path, **settings},
    )
    try:
        async with asyncio.timeout(_WITHIN_S):
            told, wrong = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode != 0:
        raise OSError(f"{argv[0]}: {wrong.decode(errors='replace').strip()[:200]}")
    return told.decode(errors="replace")
