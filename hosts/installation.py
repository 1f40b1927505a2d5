"""Copies the checkout into a directory that looks like an installed release.

`provision` from a checkout compiles the Rust crates again, which takes minutes.  From an installed
release it packs the hosts' wheel with the extension and the programs that it finds there.  The copies
are cached outside the checkout, under a digest of their content.
"""

import os
import shutil
import sys
import sysconfig
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flightmode import version
from flightmode.provision.release.binaries_and_platforms import PROGRAMS
from flightmode.provision.release.read_installed_source import hash_files
from hosts.calm_release import stretch_times
from hosts.commands import HostsFailed, run
from hosts.image import CACHE, made_once
from hosts.python_mirror import mirror_variables

CHECKOUT = Path(__file__).parents[1]
VERSION = f"{version.NEXT}.dev0+stories"
"""It names no commit, so a commit that changes only tests can use the same copy."""
KEEP_S = 86400.0
"""How long a copy stays after its last use."""

_EXTENSION = "flightmode/_native.abi3.so"


@dataclass(frozen=True)
class Installation:
    """A copy of the checkout's package, with its binaries."""

    home: Path
    """Holds the copy, and whatever else is cached for this content."""
    downloads: Path
    """Where `provision` caches the dependencies' wheels.  All copies share it."""

    def environment(self) -> dict[str, str]:
        """The variables with which `flightmode` runs from this copy, and gives it to hosts."""
        ours = {"PYTHONPATH": str(self.home / "site"), "XDG_CACHE_HOME": str(self.downloads)}
        return {**os.environ, **mirror_variables(), **ours}


def installation(cache: Path = CACHE, stamp: str = VERSION, *, is_calm: bool = False) -> Installation:
    """Copy the checkout as that version, unless the cache has this content.  Raises HostsFailed."""
    files = {path: stretch_times(path, each) if is_calm else each for path, each in _files(stamp).items()}
    home = cache / "releases" / hash_files(files)
    home.mkdir(parents=True, exist_ok=True)
    os.utime(home)
    _delete_unused(home.parent)
    made_once(home, "site", partial(_write, files))
    return Installation(home, cache / "downloads")


def _files(stamp: str) -> dict[str, bytes]:
    """The content of the copy, by path, in the layout of `pip install --target`."""
    files = {f"flightmode/{version.STAMP}": f"{stamp}\n".encode()}
    # The runbook is a link into docs/.
    for directory, _, names in os.walk(CHECKOUT / "flightmode", followlinks=True):
        for path in (Path(directory, name) for name in names):
            if path.suffix not in (".pyc", ".so"):
                files[str(path.relative_to(CHECKOUT))] = path.read_bytes()
    extension = next((CHECKOUT / "flightmode").glob("_native*.so"), None)
    programs = {f"bin/{name}": Path(sysconfig.get_path("scripts"), name) for name in PROGRAMS}
    if extension is None or not all(path.exists() for path in programs.values()):
        raise HostsFailed(f"{CHECKOUT} has no built extension or programs: run ./dev setup")
    return files | {name: path.read_bytes() for name, path in {_EXTENSION: extension, **programs}.items()}


def _write(files: dict[str, bytes], site: Path) -> None:
    for name, content in files.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_bytes(content)
    run(sys.executable, "-m", "compileall", "-q", str(site))


def _delete_unused(releases: Path) -> None:
    for each in releases.iterdir():
        if each.stat().st_mtime < time.time() - KEEP_S:
            shutil.rmtree(each, ignore_errors=True)
