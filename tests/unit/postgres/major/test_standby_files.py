"""The standby links its own tables, and gets everything else from the primary."""

import os
import tarfile
from pathlib import Path

import pytest

from flightmode.errors import StandbyDiffers, UpgradeFailed
from flightmode.postgres.major_upgrade.pack_files_for_standby import (
    COMPARED,
    PACK,
    build_dir_from_pack,
    pack_standby_files,
)
from tests.unit.postgres.major.made_up import config_in, contents_of, fill

CONTROL = dict.fromkeys(COMPARED, "1")
LINKED = ("base/5/20", "base/5/20.1", "base/5/20_fsm", "base/5/30")
SENT = {"PG_VERSION": "18", "base/5/1259": "new catalog", "base/5/30_init": "empty"}
STANDBY = {"base/5/20": "rows", "base/5/20.1": "more", "base/5/20_vm": "map"}
UNUSED = {"base/5/1259": "old catalog", "base/5/200": "dropped", "base/5/30_init": "old"}


@pytest.fixture
def packed(tmp_path: Path) -> Path:
    primary = config_in(tmp_path / "ams")
    fill(primary.data_dir, dict.fromkeys(LINKED, "the primary's") | UNUSED)
    new = fill(tmp_path / "ams/new", SENT)
    (new / "pg_twophase").mkdir()
    for name in LINKED:
        os.link(primary.data_dir / name, new / name)
    pack_standby_files(primary, new, CONTROL)
    fill(tmp_path / "data", STANDBY | UNUSED)
    return new / PACK


def test_tables_are_the_standbys_own_and_unlogged_ones_have_no_rows(tmp_path: Path, packed: Path) -> None:
    for _ in range(2):
        build_dir_from_pack(config_in(tmp_path), packed, tmp_path / "new", CONTROL)
    assert contents_of(tmp_path / "new") == SENT | STANDBY
    assert (tmp_path / "new/base/5/20").samefile(tmp_path / "data/base/5/20")
    assert (tmp_path / "new/pg_twophase").is_dir()
    assert contents_of(tmp_path / "data") == STANDBY | UNUSED
    assert {x.stat().st_mode & 0o077 for x in (packed, tmp_path / "new/base/5/1259")} == {0}


@pytest.mark.parametrize("field", ["identifier", "checkpoint location", "TimeLineID", "checksum"])
def test_a_standby_with_another_control_file_is_refused(tmp_path: Path, packed: Path, field: str) -> None:
    ours = {name: "2" if field in name else "1" for name in CONTROL}
    with pytest.raises(StandbyDiffers, match=field):
        build_dir_from_pack(config_in(tmp_path), packed, tmp_path / "new", ours)


def test_a_standby_that_lacks_a_table_is_refused(tmp_path: Path, packed: Path) -> None:
    (tmp_path / "data/base/5/20").unlink()
    with pytest.raises(StandbyDiffers, match="base/5/20"):
        build_dir_from_pack(config_in(tmp_path), packed, tmp_path / "new", CONTROL)


@pytest.mark.parametrize("lost", [4, 100, 10_000])
def test_a_pack_that_is_cut_off_is_refused(tmp_path: Path, packed: Path, lost: int) -> None:
    packed.write_bytes(packed.read_bytes()[:-lost])
    with pytest.raises(UpgradeFailed, match="damaged"):
        build_dir_from_pack(config_in(tmp_path), packed, tmp_path / "new", CONTROL)


@pytest.mark.parametrize(("name", "kind"), [("../stray", tarfile.REGTYPE), ("link", tarfile.SYMTYPE)])
def test_only_plain_files_inside_the_directory_are_taken(tmp_path: Path, packed: Path, name: str, kind: bytes) -> None:
    with tarfile.open(packed) as good, tarfile.open(tmp_path / "bad", "w:gz") as bad:
        first, other = good.getmembers()[0], tarfile.TarInfo(name)
        other.type, other.linkname = kind, "PG_VERSION"
        bad.addfile(first, good.extractfile(first))
        bad.addfile(other)
    with pytest.raises(UpgradeFailed, match="the primary has sent"):
        build_dir_from_pack(config_in(tmp_path), tmp_path / "bad", tmp_path / "new", CONTROL)
    assert not (tmp_path / "stray").exists()
