"""The loads that bench/failovers/calm_cases.py puts on a database node.  Each runs until it is killed.

    python calm_loads.py application|build|memory DIRECTORY

They write only below DIRECTORY, and print a line once they are under way.
"""

import mmap
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

WORKERS = 4
HELD_MB = 256
_READ_MB = 1024


def compute(directory: Path) -> None:
    """Be a web server whose workers never rest."""
    for _ in range(WORKERS - 1):
        if os.fork() == 0:
            break
    print("computing", flush=True)
    while True:
        sum(range(100_000))


def build(directory: Path) -> None:
    """Do what a deploy does, with Python's own library: copy, compile and sync."""
    release = directory / "release"
    left_out = shutil.ignore_patterns("__pycache__", "*-packages", "test", "tests")
    print("building", flush=True)
    while True:
        shutil.copytree(sysconfig.get_path("stdlib"), release, symlinks=True, ignore=left_out)
        subprocess.run([sys.executable, "-m", "compileall", "-q", "-j", str(WORKERS), release], check=True)
        subprocess.run(["sync", "--file-system", release], check=True)
        shutil.rmtree(release)


def use_memory(directory: Path) -> None:
    """Keep memory in use, and push other files out of the page cache with a large, sparse one."""
    held = bytearray(b"x") * (HELD_MB << 20)
    with (directory / "large").open("w+b", buffering=0) as large:
        large.truncate(_READ_MB << 20)
        print("holding", flush=True)
        while True:
            large.seek(0)
            while large.read(1 << 20):
                continue
            held[:: mmap.PAGESIZE] = bytes(len(held) // mmap.PAGESIZE)


LOADS = {"application": compute, "build": build, "memory": use_memory}

if __name__ == "__main__":
    LOADS[sys.argv[1]](Path(sys.argv[2]))
