"""Copies the bytecode of unchanged modules from another release.  It runs on a machine, with only the standard library.

Compiling takes most of a build's time.  Python corrects the file name in bytecode when it imports that.
"""

import os
import struct
import sys
from collections.abc import Iterator
from pathlib import Path


def reuse_bytecode(old: Path, new: Path, tag: str) -> Iterator[Path]:
    """Yield the modules in `new` that remain to be compiled, except in its `.venv`.  `tag` is like `cpython-313`."""
    for directory, folders, names in os.walk(new):
        folders[:] = (each for each in folders if each != ".venv")
        if modules := [name for name in names if name.endswith(".py")]:
            ours = Path(directory)
            theirs = old / ours.relative_to(new)
            yield from (ours / name for name in modules if not _copy_bytecode(theirs, ours, name, tag))


def _copy_bytecode(old: Path, new: Path, name: str, tag: str) -> bool:
    cached, before, now = f"__pycache__/{name[:-3]}.{tag}.pyc", old / name, new / name
    try:
        code = (old / cached).read_bytes()
        if code[4:16] != _stamp_source(before) or before.read_bytes() != now.read_bytes():
            return False
        (new / "__pycache__").mkdir(exist_ok=True)
    except OSError:
        return False
    (new / cached).write_bytes(code[:4] + _stamp_source(now) + code[16:])
    return True


def _stamp_source(source: Path) -> bytes:
    """Return the part of the header by which Python sees that bytecode is fresh.  Source: PEP 552."""
    status = source.stat()
    return struct.pack("<3I", 0, int(status.st_mtime) & 0xFFFFFFFF, status.st_size & 0xFFFFFFFF)


if __name__ == "__main__":
    for each in reuse_bytecode(Path(sys.argv[1]), Path.cwd(), sys.argv[2]):
        sys.stdout.buffer.write(bytes(each) + b"\0")
