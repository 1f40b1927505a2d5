"""The old witness's store reaches the new primary, and nothing else does."""

import io
import tarfile
from pathlib import Path

import pytest

from flightmode.errors import WitnessWalUnavailable
from flightmode.provision.carry_witness_store import list_carried_stores
from tests.unit.provision.carry_witness_store_setup import carry

pytestmark = pytest.mark.slow

PIECES = "0000000001000000.pieces"


def make_log(directory: Path, size: int = 700) -> None:
    directory.mkdir(parents=True)
    (directory / "header.json").write_text("{}")
    (directory / PIECES).write_bytes(b"x" * size)


def list_files(room: Path) -> list[str]:
    return sorted(str(each.relative_to(room / "carried")) for each in room.glob("carried*/*/*/*"))


async def test_each_log_arrives_and_outlives_a_witness_without_wal(tmp_path: Path) -> None:
    for name in ("wal/0000000001", "wal/0000000002", "wal.of-1/0000000001", "wal.of-2/0000000007"):
        make_log(tmp_path / "wit" / name)
    await carry(tmp_path, tmp_path / "wit" / "wal")
    with pytest.raises(WitnessWalUnavailable, match="it has none"):
        await carry(tmp_path, tmp_path / "bare" / "wal")
    stores = list_carried_stores(tmp_path / "carried")
    logs = [f"{store.name}/{log.name}" for store in stores for log in sorted(store.iterdir())]
    assert logs == ["wal/0000000001", "wal/0000000002", "wal.of-2/0000000007", "wal.of-1/0000000001"]
    assert (stores[0] / "0000000002" / PIECES).read_bytes() == b"x" * 700


async def test_the_copy_ends_at_its_share_of_the_disk_and_says_so(tmp_path: Path) -> None:
    make_log(tmp_path / "wit" / "wal" / "0000000001")
    make_log(tmp_path / "wit" / "wal.of-1" / "0000000002")
    make_log(tmp_path / "wit" / "wal" / "0000000000", 100_000)
    said = await carry(tmp_path, tmp_path / "wit" / "wal", lambda line: line.replace("df --", "echo 480000 || df --"))
    assert "no room for more" in said
    assert [each for each in list_files(tmp_path) if PIECES in each] == [
        f"wal.of-1/0000000002/{PIECES}",
        f"wal/0000000001/{PIECES}",
    ]


@pytest.mark.parametrize(
    ("name", "kind"),
    [("wal/0000000001/header.json", tarfile.SYMTYPE), ("wal/../other", tarfile.REGTYPE), ("notes", tarfile.REGTYPE)],
)
async def test_what_is_no_file_of_a_store_is_refused(tmp_path: Path, name: str, kind: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.type = kind
    with tarfile.open(tmp_path / "sent.tar", "w", format=tarfile.USTAR_FORMAT) as archive:
        archive.addfile(member, io.BytesIO())
    with pytest.raises(WitnessWalUnavailable, match="is no file of a store"):
        await carry(tmp_path, tmp_path / "wal", lambda line: f"cat {tmp_path}/sent.tar" if "ustar" in line else line)
    assert not (tmp_path / "carried").exists()
    assert not (tmp_path / "carried.unfinished").exists()
