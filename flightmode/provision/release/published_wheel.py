"""Finds a host's wheel beside the source of the installed Flightmode, and checks it.

Its binaries run as root on the servers, and anyone can make a wheel with our sources and a valid RECORD.
So each wheel of `./dev wheel` pins the binaries of the others.  An install without pins must trust the
place instead: the HTTPS server that it came from, or a file that no other user could have written.
"""

import asyncio
import grp
import hashlib
import os
import pwd
import stat
from pathlib import Path
from urllib.parse import quote, unquote, urljoin, urlsplit

from flightmode.errors import WheelRefused
from flightmode.provision.release.binaries_and_platforms import Binaries, HostPlatform
from flightmode.provision.release.https_download import download_file
from flightmode.provision.release.read_installed_source import ReleaseSource
from flightmode.provision.release.wheel_format import EXTENSION_IN_WHEEL, MAX_BYTES, extract_binaries, unpack_wheel
from flightmode.provision.release.wheels import READY
from flightmode.shell_template import sh
from flightmode.version import STAMP


def name_wheel(version: str, machine: str) -> str:
    """Return the name that `./dev wheel` gives the wheel for this processor."""
    return f"flightmode-{version}-cp314-abi3-manylinux_2_28_{machine}.whl"


def compute_pin(binaries: Binaries) -> str:
    """Return the hash by which the other wheels of a build know these binaries."""
    parts = binaries.outputs.values()
    return hashlib.sha256(b"".join(hashlib.sha256(each).digest() for each in parts)).hexdigest()


def locate_wheel(source: ReleaseSource, machine: str) -> Path | str | None:
    """Return the path or the URL where the wheel would be.  None: the source has no such place.

    Beside a directory or a local repository means in its dist/.
    """
    name, url = name_wheel(source.version, machine), urlsplit(source.origin.get("url", ""))
    is_archive = "archive_info" in source.origin
    if url.scheme == "file":
        path = Path(unquote(url.path))
        return (path.parent if is_archive else path / "dist") / name
    if url.scheme in ("https", "http") and is_archive:
        # The URL is printed, so it loses its login.  requests reads ~/.netrc.
        return urljoin(f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path}", quote(name))
    return None


def fetch_binaries(place: Path | str, source: ReleaseSource, kind: HostPlatform) -> Binaries:
    """Return the checked binaries of the wheel there.  Raises OSError if it can't be had, and WheelRefused."""
    try:
        if isinstance(place, Path):
            wheel = _read_file(place, is_pinned=bool(source.pins))
        else:
            wheel = asyncio.run(download_file(place))
        return _check_wheel(wheel, source, kind)
    except ValueError as wrong:
        raise WheelRefused(
            f"{place} {wrong}. No server got it. Replace it with the wheel that was built with this Flightmode "
            f"({source.version}), or remove it so that a server compiles, or name a wheel that you trust in {READY}",
            hint=sh(t"ls -l {place}") if isinstance(place, Path) else "flightmode --version",
        ) from None


def _check_wheel(wheel: bytes, source: ReleaseSource, kind: HostPlatform) -> Binaries:
    files = unpack_wheel(wheel)
    version = files.get(f"flightmode/{STAMP}", b"").decode(errors="replace").strip()
    if version != source.version:
        raise ValueError(f"holds another version, {version[:60]!r}")
    package = {name: files[name] for name in files if name.startswith("flightmode/") and name != EXTENSION_IN_WHEEL}
    if different := package.items() ^ source.package.items():
        raise ValueError(f"was built from other sources: {min(different)[0]!r} differs")
    binaries = extract_binaries(files)
    if not binaries.can_run_on(kind):
        raise ValueError(f"has binaries that can't run on {kind}")
    if source.pins and compute_pin(binaries) not in source.pins:
        raise ValueError("has other binaries than those whose hashes the installed wheel lists")
    return binaries


def _read_file(path: Path, *, is_pinned: bool) -> bytes:
    # Without O_NONBLOCK, a named pipe would hold the command forever.
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        opened = os.fstat(file.fileno())
        if not stat.S_ISREG(opened.st_mode):
            raise ValueError("is not a plain file")
        for each, found in ((path, opened), (path, path.lstat()), (path.parent, path.parent.stat())):
            if not is_pinned and _can_others_write(found):
                raise ValueError(f"may come from another user of this machine, who owns or can write {each}")
        return file.read(min(opened.st_size, MAX_BYTES))


def _can_others_write(found: os.stat_result) -> bool:
    if found.st_uid not in (0, os.geteuid()):
        return True
    # A link's mode means nothing.  In a sticky directory, nobody can replace another user's file.
    if stat.S_ISLNK(found.st_mode) or (stat.S_ISDIR(found.st_mode) and found.st_mode & stat.S_ISVTX):
        return False
    return bool(found.st_mode & stat.S_IWOTH or (found.st_mode & stat.S_IWGRP and not _has_private_group(found)))


def _has_private_group(found: os.stat_result) -> bool:
    """Ubuntu gives each user a group of the same name, and lets it write all new files."""
    try:
        user, group = pwd.getpwuid(found.st_uid), grp.getgrgid(found.st_gid)
    except KeyError:
        return False
    return {group.gr_name, *group.gr_mem} == {user.pw_name}
