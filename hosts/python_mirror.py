"""A mirror of Pythons for `app.python_mirror` and for `provision`.  The archives are packed from conda-forge's builds.

uv's own list has the checksums of its own archives.  So this mirror brings a list too.
"""

import hashlib
import json
import platform
import re
import runpy
import shutil
import subprocess
import tarfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from chaos.programs import bin_dir
from flightmode.provision.release.interpreter import MIRROR
from flightmode.provision.release.package_lock import PYTHON
from hosts.file_server import serve_directory
from hosts.image import CACHE, made_once

MINORS: Final = ("3.12", "3.14")
_RECIPE: Final = 2
"""Raise it when the archives change, because they are cached."""
_ARCHIVE: Final = "python.tar.gz"
_PREFIX: Final = "/install"
"""uv replaces this in an interpreter's build settings by the directory where it installs it."""


@contextmanager
def serve_pythons(address: str = "127.0.0.1", minors: Sequence[str] = MINORS) -> Iterator[str]:
    """Listen on a free port of that address, and yield the value for `app.python_mirror`.

    Hosts of the lab reach `Hosts.entrance`.
    """
    with TemporaryDirectory(prefix="fm-pythons-") as room, serve_directory(Path(room), address) as url:
        downloads = {}
        for minor in minors:
            home = _pack_once(minor)
            Path(room, minor).symlink_to(home)
            entry = json.loads((home / "entry.json").read_text())
            downloads[minor] = entry | {"url": f"{url}/{minor}/{_ARCHIVE}"}
        Path(room, "pythons.json").write_text(json.dumps(downloads))
        yield f"{url}/pythons.json"


def mirror_variables() -> dict[str, str]:
    """Return the variables with which `provision` gives hosts the mirror's Python.  It needs no server."""
    home = _pack_once(PYTHON)
    entry = json.loads((home / "entry.json").read_text()) | {"url": (home / _ARCHIVE).as_uri()}

    def write_list(draft: Path) -> None:
        draft.mkdir()
        (draft / "pythons.json").write_text(json.dumps({PYTHON: entry}))

    return {MIRROR: str(made_once(home, "list", write_list) / "pythons.json")}


def _pack_once(minor: str) -> Path:
    return made_once(CACHE, f"python-{minor}-{_RECIPE}", partial(_pack_python, minor))


def _pack_python(minor: str, draft: Path) -> None:
    """Write an archive with the layout of uv's own, and its entry for the list."""
    source, home = bin_dir(f"python-{minor}").parent, draft / "python"
    unused = shutil.ignore_patterns("__pycache__", "*.a", "pkgconfig", "cmake", "terminfo", "test")
    for part in ("lib", f"include/python{minor}"):
        shutil.copytree(source / part, home / part, symlinks=True, ignore=unused)
    (home / "bin").mkdir()
    shutil.copy(source / f"bin/python{minor}", home / "bin")
    (home / "bin/python3").symlink_to(f"python{minor}")
    # A package that is compiled on a host must link with that host's libraries.  But some of Python's own
    # modules load a library by its name without a version.
    modules = b"".join(each.read_bytes() for each in home.glob(f"lib/python{minor}/lib-dynload/*.so"))
    for each in (home / "lib").glob("*.so"):
        if each.is_symlink() and not each.name.startswith("libpython") and f"{each.name}\0".encode() not in modules:
            each.unlink()
    for each in (home / "lib").glob("libcrypto.so.*"):
        _use_system_authorities(each, source)
    _write_build_settings(home / f"lib/python{minor}", source, minor)
    subprocess.run([home / "bin/python3", "-IBc", "import bz2, ctypes, lzma, sqlite3, ssl, zlib"], check=True)
    with tarfile.open(draft / _ARCHIVE, "w:gz", compresslevel=1) as archive:
        archive.add(home, "python")
    shutil.rmtree(home)
    version = subprocess.check_output([source / "bin/python3", "--version"], text=True).split()[1]
    entry = {
        **dict(zip(("major", "minor", "patch"), map(int, version.split(".")), strict=True)),
        "name": "cpython",
        "arch": {"family": platform.machine(), "variant": None},
        "os": "linux",
        "libc": "gnu",
        "sha256": hashlib.sha256((draft / _ARCHIVE).read_bytes()).hexdigest(),
    }
    (draft / "entry.json").write_text(json.dumps(entry))


def _use_system_authorities(library: Path, source: Path) -> None:
    """Replace conda's directory of certificates by Debian's, in texts of the same length."""
    old = f"{source}/ssl".encode()

    def move(found: re.Match[bytes]) -> bytes:
        return found[0].replace(old, b"/usr/lib/ssl").ljust(len(found[0]), b"\0")

    library.write_bytes(re.sub(re.escape(old) + rb"[^\0]*", move, library.read_bytes()))


def _write_build_settings(library: Path, source: Path, minor: str) -> None:
    """Describe a shared libpython, and drop the options that name conda's directories."""
    (file,) = library.glob("_sysconfigdata__linux*.py")
    for each in {*library.glob("_sysconfigdata*")} - {file}:
        each.unlink()
    option = re.compile(rf"(-B |-isystem |-I|-L|-Wl,-rpath(-link)?,){re.escape(str(source))}\S*")
    settings = {
        key: option.sub("", value).replace(str(source), _PREFIX) if type(value) is str else value
        for key, value in runpy.run_path(str(file))["build_time_vars"].items()
    }
    settings |= {"Py_ENABLE_SHARED": 1, "LDLIBRARY": f"libpython{minor}.so"}
    settings |= {"TZPATH": "/usr/share/zoneinfo"}
    header = "# system configuration generated and used by the sysconfig module"
    file.write_text(f"{header}\nbuild_time_vars = {json.dumps(settings, indent=1)}\n")
