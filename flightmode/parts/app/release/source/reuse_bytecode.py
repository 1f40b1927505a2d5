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
    for entry in entries:
        if entry.is_dir():
            if entry.name != ".venv" and not entry.is_symlink() and os.access(entry, os.R_OK):
                yield from reuse_bytecode(f"{old}/{entry.name}", entry.path, tag)
        elif entry.name.endswith(".py") and not _copy_bytecode(old, new, entry.name, tag):
            yield entry.path


def _copy_bytecode(old: str, new: str, name: str, tag: str) -> bool:
    cached = f"__pycache__/{name[:-3]}.{tag}.pyc"
    old_source = f"{old}/{name}"
    new_source = f"{new}/{name}"
    try:
        code = _read_file(f"{old}/{cached}")
        if code[4:16] != _stamp_source(old_source) or _read_file(old_source) != _read_file(new_source):
            return False
        if not os.path.isdir(f"{new}/__pycache__"):
            os.mkdir(f"{new}/__pycache__")
    except OSError:
        return False
    with open(f"{new}/{cached}", "wb") as file:
        file.write(code[:4] + _stamp_source(new_source) + code[16:])
    return True


def _read_file(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def _stamp_source(source: str) -> bytes:
    """Return the part of the header by which Python sees that bytecode is fresh.  Source: PEP 552."""
    status = os.stat(source)
    return struct.pack("<3I", 0, int(status.st_mtime) & 0xFFFFFFFF, status.st_size & 0xFFFFFFFF)


if __name__ == "__main__":
    for uncompiled in reuse_bytecode(sys.argv[1], os.getcwd(), sys.argv[2]):
        sys.stdout.buffer.write(os.fsencode(uncompiled) + b"\0")
