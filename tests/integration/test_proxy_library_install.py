"""Builds the proxy's library, and installs it into copies of a real PostgreSQL."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bench.harness.postgres_servers import BIN, give
from chaos.programs import bin_dir
from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.proxy_library import build
from flightmode.postgres.proxy_library.cache_dir import default_cache_dir
from flightmode.postgres.proxy_library.failure import LibraryBuildFailed
from flightmode.postgres.proxy_library.headers import find_header_dirs
from flightmode.postgres.proxy_library.install import install_library
from flightmode.postgres.proxy_library.installation import LIBRARY_NAME, PostgresInstallation, read_installation
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library
from flightmode.postgres.proxy_library.trial_login import try_login
from flightmode.provision.packages.proxy_library_steps import pack_builder

pytestmark = [pytest.mark.integration, pytest.mark.slow]

MODULE = '#include "postgres.h"\n#include "fmgr.h"\nPG_MODULE_MAGIC;\nvoid _PG_init(void) { %s }\n'


@pytest.fixture
def room() -> Iterator[Path]:
    with TemporaryDirectory(dir="/var/tmp") as name:
        os.chmod(name, 0o755)
        yield Path(name)


@pytest.fixture
def postgres(room: Path) -> PostgresInstallation:
    """A PostgreSQL that a test may change.  It has the library."""
    shutil.copytree(bin_dir_with_library(BIN).parents[3], room / "usr", symlinks=True)
    found = read_installation(room / BIN.relative_to("/"))
    assert found.library.resolve().is_relative_to(room)
    return found


def run_builder(room: Path, order: str, postgres: PostgresInstallation) -> int:
    """Run it with nothing but the standard library, as a node does."""
    (room / "builder.pyz").write_bytes(pack_builder())
    (room / "builder.pyz").chmod(0o644)
    argv = [sys.executable, "-IS", room / "builder.pyz", order, postgres.bin_dir, "postgres"]
    return subprocess.run(argv).returncode


@pytest.mark.parametrize("major", [14, 15, 16, 17, 18, 19])
def test_a_private_copy_loads_the_library_and_the_original_does_not(major: int) -> None:
    original = BIN if major == 15 else bin_dir(f"postgresql-{major}")
    copy = bin_dir_with_library(original)
    try_login(copy, f"$libdir/plugins/{LIBRARY_NAME}", "postgres")
    assert bin_dir_with_library(copy) == copy
    assert not read_installation(original).library.exists()


def test_concurrent_callers_share_a_copy_and_other_flags_get_another(room: Path) -> None:
    original = bin_dir("postgresql-18")
    with ThreadPoolExecutor(4) as threads:
        (copy,) = set(threads.map(lambda _: bin_dir_with_library(original, cache=room), range(4)))
    assert build.has_current_library(read_installation(copy))
    assert bin_dir_with_library(original, ["-O0"], room) != copy


def test_a_cache_that_others_can_change_is_refused(room: Path) -> None:
    (room / "link").symlink_to(room)
    (room / "open").mkdir()
    (room / "open").chmod(0o777)
    if os.geteuid() == 0:
        (room / "theirs").mkdir()
        give(room / "theirs")
    for cache in room.iterdir():
        with pytest.raises(PostgresCommandFailed, match="another user can change"):
            bin_dir_with_library(BIN, cache=cache)


@pytest.mark.parametrize("damage", ["rm -r ../plugins", "truncate -s 4096 *.so", "chmod 600 *.so"])
def test_the_builder_finds_and_repairs_damage(room: Path, postgres: PostgresInstallation, damage: str) -> None:
    subprocess.run(damage, shell=True, cwd=postgres.library.parent, check=True)
    orders = ("check", "install", "check", "remove", "check")
    assert [run_builder(room, order, postgres) for order in orders] == [1, 0, 0, 0, 1]


def test_a_new_minor_version_gets_a_new_file_and_open_ones_stay(room: Path, postgres: PostgresInstallation) -> None:
    """No mirror has this version, so the builder also has to find other headers."""
    other = replace(postgres, version="postgres (PostgreSQL) 15.0 (Debian 15.0-0)")
    before = postgres.library.read_bytes()
    with postgres.library.open("rb") as loaded:
        install_library(other, "postgres", room / "cache")
        assert loaded.read() == before
    assert [build.has_current_library(each) for each in (postgres, other)] == [False, True]


@pytest.mark.parametrize(
    ("body", "said"),
    [("no C", "gcc failed"), ("extern void gone(void); gone();", "undefined symbol"), ("abort();", "not installed")],
)
def test_a_bad_build_leaves_the_old_file(
    tmp_path: Path, postgres: PostgresInstallation, monkeypatch: pytest.MonkeyPatch, body: str, said: str
) -> None:
    before = postgres.library.read_bytes(), {*postgres.modules_dir.iterdir()}
    (tmp_path / "bad.c").write_text(MODULE % body)
    monkeypatch.setattr(build, "SOURCES", tmp_path)
    with pytest.raises(LibraryBuildFailed, match=said):
        install_library(postgres, "postgres", default_cache_dir())
    assert (postgres.library.read_bytes(), {*postgres.modules_dir.iterdir()}) == before


def test_an_own_build_without_headers_is_named(room: Path, postgres: PostgresInstallation) -> None:
    own = replace(postgres, version="postgres (PostgreSQL) 15.4", server_include_dir=room)
    with pytest.raises(LibraryBuildFailed, match="has no C headers"):
        find_header_dirs(own, room)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_the_builder_gives_up_root_for_programs_of_another_user(room: Path, postgres: PostgresInstallation) -> None:
    give(postgres.bin_dir)
    assert [run_builder(room, order, postgres) for order in ("remove", "check")] == [1, 0]
