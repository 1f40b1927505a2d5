"""A copy of PostgreSQL whose server library a test may remove, break and repair."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness.postgres_servers import BIN
from flightmode.postgres.proxy_library.installation import PostgresInstallation, read_installation
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library

FAULTY = """
#include <signal.h>
#include <sys/prctl.h>
extern void RegisterXactCallback(void (*)(int, void *), void *);
extern unsigned GetTopTransactionIdIfAny(void);
static void crash(void) { prctl(PR_SET_DUMPABLE, 0); raise(SIGSEGV); }
static void on_any(int event, void *arg) { crash(); }
static void on_write(int event, void *arg) { if (GetTopTransactionIdIfAny()) crash(); }
__attribute__((constructor)) static void load(void) { %s; }
"""
FAULTS = {
    "load": "crash()",
    "any commit": "RegisterXactCallback(on_any, 0)",
    "commit of a write": "RegisterXactCallback(on_write, 0)",
}


@contextmanager
def own_postgres() -> Iterator[PostgresInstallation]:
    with TemporaryDirectory(dir="/var/tmp") as home:
        os.chmod(home, 0o755)
        # With a flag of its own, it is a copy even if the installed PostgreSQL has the library.
        shutil.copytree(bin_dir_with_library(BIN, ["-O1"]).parents[3], Path(home, "usr"), symlinks=True)
        postgres = read_installation(home / BIN.relative_to("/"))
        assert postgres.library.resolve().is_relative_to(home)
        repair_library(postgres.library)
        yield postgres


def _good_library() -> Path:
    return read_installation(bin_dir_with_library(BIN)).library


def repair_library(library: Path) -> None:
    Path(shutil.copy(_good_library(), library.with_name("new"))).rename(library)


def break_library(library: Path, fault: str) -> None:
    """Wrap the real library in one that crashes at one of `FAULTS`."""
    new = library.with_name("new")
    build = ["gcc", "-shared", "-fPIC", f"-o{new}", "-Wl,--no-as-needed", str(_good_library()), "-xc", "-"]
    subprocess.run(build, input=FAULTY % FAULTS[fault], text=True, check=True)
    new.rename(library)
