"""An export's file is complete, or absent."""

import asyncio
import gzip
import io
import stat
from pathlib import Path
from typing import Any, cast

import pytest

from flightmode.errors import ExportFailed, HostUnreachable
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.parts.exports.dump_rewriter import ScriptRewriter
from flightmode.parts.exports.export import receive_dump, write_file_atomically
from flightmode.parts.exports.source_database_properties import ExportFacts

DUMP = gzip.compress(b"SELECT 1;\n")


class PgDump:
    """A remote pg_dump that has ended."""

    def __init__(self, output: bytes, returncode: int | None) -> None:
        self.returncode = returncode
        self.stdout, self.stderr = asyncio.StreamReader(), asyncio.StreamReader()
        for stream, data in ((self.stdout, output), (self.stderr, b"no such database")):
            stream.feed_data(data)
            stream.feed_eof()

    def close(self) -> None:
        """There is no channel to close."""

    async def wait_closed(self) -> None:
        """It has ended already."""


async def write(path: Path, process: Any, *, overwrite: bool = True) -> None:
    with write_file_atomically(path, overwrite=overwrite) as file:
        await receive_dump(
            process,
            file,
            ignore_progress,
            ScriptRewriter(ExportFacts(), io.BytesIO()),
            compressed=False,
        )


def files_in(directory: Path) -> list[tuple[bytes, int]]:
    return [(each.read_bytes(), stat.S_IMODE(each.stat().st_mode)) for each in directory.iterdir()]


@pytest.mark.parametrize(
    ("output", "status", "error", "words"),
    [
        (DUMP, 1, ExportFailed, "no such database"),
        (DUMP[:-4], 0, ExportFailed, "failed"),
        (b"Welcome!", 0, ExportFailed, "no dump"),
        (DUMP, None, HostUnreachable, "no file"),
    ],
    ids=["failed", "cut", "noise", "lost"],
)
async def test_a_dump_that_fails_leaves_the_old_file_and_nothing_else(
    tmp_path: Path, output: bytes, status: int | None, error: type[Exception], words: str
) -> None:
    await write(tmp_path / "shop.sql", PgDump(gzip.compress(b"old"), 0))
    with pytest.raises(error, match=words):
        await write(tmp_path / "shop.sql", PgDump(output, status))
    assert files_in(tmp_path) == [(b"old", 0o600)]


async def test_a_compressed_file_is_whole() -> None:
    file, process = io.BytesIO(), cast(Any, PgDump(DUMP, 0))
    await receive_dump(process, file, ignore_progress, ScriptRewriter(ExportFacts(), io.BytesIO()), compressed=True)
    assert gzip.decompress(file.getvalue()) == b"SELECT 1;\n"


async def test_a_file_is_only_replaced_on_request(tmp_path: Path) -> None:
    await write(tmp_path / "shop.sql", PgDump(DUMP, 0), overwrite=False)
    with pytest.raises(ExportFailed, match="--overwrite"):
        await write(tmp_path / "shop.sql", PgDump(DUMP, 0), overwrite=False)
    with pytest.raises(ExportFailed, match="can't be written"):
        await write(tmp_path / "missing" / "shop.sql", PgDump(DUMP, 0))
    assert files_in(tmp_path) == [(b"SELECT 1;\n", 0o600)]
