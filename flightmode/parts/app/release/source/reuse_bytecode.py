"""Copies the bytecode of unchanged modules from another release.  It runs on a machine, with only the standard library.

Compiling takes most of a build's time.  Python corrects the file name in bytecode when it imports that.
Paths are plain strings, because pathlib is slow for thousands of files.
"""

import os
import struct
import sys
from collections.abc import Iterator


def reuse_bytecode(old: str, new: str, tag: str) -> Iterator[str]:
    """Yield the modules in `new` that remain to be compiled, except in its `.venv`.  `tag` is like `cpython-313`."""
    with os.scandir(new) as listed:
        entries = list(listed)
    for each in entries:
        if each.is_dir():
            if each.name != ".venv" and not each.is_symlink() and os.access(each, os.R_OK):
                yield from reuse_bytecode(f"{old}/{each.name}", each.path, tag)
        elif each.name.endswith(".py") and not _copy_bytecode(old, new, each.name, tag):
            yield each.path


def _copy_bytecode(old: str, new: str, name: str, tag: str) -> bool:
    cached, before, now = f"__pycache__/{name[:-3]}.{tag}.pyc", f"{old}/{name}", f"{new}/{name}"
    try:
        code = _read_file(f"{old}/{cached}")
        if code[4:16] != _stamp_source(before) or _read_file(before) != _read_file(now):
            return False
        if not os.path.isdir(f"{new}/__pycache__"):
            os.mkdir(f"{new}/__pycache__")
    except OSError:
        return False
    with open(f"{new}/{cached}", "wb") as file:
        file.write(code[:4] + _stamp_source(now) + code[16:])
    return True


def _read_file(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def _stamp_source(source: str) -> bytes:
    """Return the part of the header by which Python sees that bytecode is fresh.  Source: PEP 552."""
    status = os.stat(source)
    return struct.pack("<3I", 0, int(status.st_mtime) & 0xFFFFFFFF, status.st_size & 0xFFFFFFFF)


if __name__ == "__main__":
    for each in reuse_bytecode(sys.argv[1], os.getcwd(), sys.argv[2]):
        sys.stdout.buffer.write(os.fsencode(each) + b"\0")
