"""Chooses and downloads the Python that runs Flightmode on hosts.

It is one of the builds that uv installs for applications, and lock.toml pins its checksum.
This machine downloads it and sends it with the wheels, so a host needs no access to the download server.
"""

import asyncio
import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from flightmode.errors import RequestWrong, StepFailed, WheelRefused
from flightmode.provision.release import cache
from flightmode.provision.release.https_download import download_file
from flightmode.provision.release.package_lock import PYTHON, LockedPython
from flightmode.shell_template import sh

MIRROR: Final = "FLIGHTMODE_PYTHON_MIRROR"
"""The variable with the address of a mirror, or with the path of a list of other builds."""
ORIGIN: Final = "https://github.com/astral-sh/python-build-standalone/releases/download"
ARCHIVE: Final = "python.tar.gz"
"""The archive's name in the upload to a host.  It holds one directory, `python`."""


@dataclass(frozen=True, slots=True)
class Interpreter:
    """One archive of Python."""

    version: str
    url: str
    sha256: str


def choose_interpreters(locked: Sequence[LockedPython]) -> dict[str, Interpreter]:
    """Return the Python for each processor, keyed by the output of `uname -m`.  Raises RequestWrong."""
    mirror = os.environ.get(MIRROR) or ORIGIN
    if mirror.endswith(".json"):
        return _read_list(Path(mirror))
    if not mirror.startswith(("https://", "file:///")):
        raise RequestWrong(
            f"{MIRROR} must begin with https:// or file:///, or be the path of a list that ends in .json"
        )
    return {
        python.machine: Interpreter(python.version, f"{mirror.rstrip('/')}/{python.path}", python.sha256)
        for python in locked
    }


def select_newest(downloads: Mapping[str, Mapping[str, Any]]) -> dict[str, Interpreter]:
    """Return the newest stable, standard build of `PYTHON` for each processor, from a list in uv's format."""
    candidates = [
        build
        for build in downloads.values()
        if (build["name"], build["os"], build["libc"]) == ("cpython", "linux", "gnu")
        and f"{build['major']}.{build['minor']}" == PYTHON
        and not (build.get("prerelease") or build.get("variant") or build["arch"].get("variant"))
    ]
    return {
        build["arch"]["family"]: Interpreter(f"{PYTHON}.{build['patch']}", build["url"], build["sha256"].lower())
        for build in sorted(candidates, key=lambda build: build["patch"])
    }


def fetch_interpreter(interpreters: Mapping[str, Interpreter], machine: str) -> bytes:
    """Return the checked archive for this processor, from the cache if it is there.

    Raises StepFailed, WheelRefused.
    """
    if machine not in interpreters:
        raise StepFailed(f"the list in {MIRROR} has no Python {PYTHON} for Linux with glibc on {machine}")
    interpreter = interpreters[machine]
    entry = f"python-{interpreter.sha256}"
    archive = cache.load_archive(entry)
    if archive is None or hashlib.sha256(archive).hexdigest() != interpreter.sha256:
        archive = _download(interpreter)
        cache.store_archive(entry, archive)
    return archive


def _read_list(path: Path) -> dict[str, Interpreter]:
    try:
        return select_newest(json.loads(path.read_bytes()))
    except OSError as failure:
        why = f"can't be read on this machine ({failure.strerror})"
    except AttributeError, KeyError, TypeError, ValueError:
        why = "is not a list of downloads in uv's format, with a `sha256` for each"
    raise RequestWrong(f"{MIRROR} names {path}, which {why}", hint=sh(t"ls -l {path}"))


def _download(interpreter: Interpreter) -> bytes:
    url = urlsplit(interpreter.url)
    without_login = f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path}"
    try:
        is_local = url.scheme == "file"
        archive = Path(unquote(url.path)).read_bytes() if is_local else asyncio.run(download_file(interpreter.url))
    except OSError as failure:
        raise StepFailed(
            f"could not download Python {interpreter.version} for the servers from {without_login} "
            f"({failure.strerror or failure}). Let this machine reach that address, or name a mirror in {MIRROR}"
        ) from None
    if hashlib.sha256(archive).hexdigest() != interpreter.sha256:
        raise WheelRefused(
            f"{without_login} does not have the SHA-256 {interpreter.sha256}, so no host got it. The file is "
            f"damaged, or somebody has replaced it. Try again, or name another mirror in {MIRROR}",
            hint=f"flightmode explain {WheelRefused.code}",
        )
    return archive
