"""Checks the page checksums of a running server's files with pg_checksums, and names the files.

A query would read a page from memory instead of the disk.  pg_checksums only accepts a stopped
server, so it gets a directory with links to the real files and a control file that says "shut
down".  It opens the files read-only.
"""

import asyncio
import os
import re
import struct
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.errors import PostgresCommandFailed, PostgresError
from flightmode.model.text.printable import escape_unprintable
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.process.progress import require_progress

_PAGE: Final = 8192
_UPPER: Final = slice(14, 16)
"""A page whose `pd_upper` is zero counts as unused (manual, Database Page Layout)."""
_STATE: Final = 16
_SHUT_DOWN: Final = 1
"""The offset of the server's state in pg_control, and the value for a stopped server."""
_NUMBER: Final = struct.Struct("=I")
_TRIES: Final = 3
_ANSWER_S: Final = 10.0
_FILE: Final = re.compile(
    r"(?:global|base/(?P<base>\d+)|pg_tblspc/(?P<space>\d+)/PG_\w+/(?P<spaced>\d+))"
    r"/(?P<filenode>\d+)(?:_[a-z]+)?(?:\.\d+)?"
)
_FAILED: Final = re.compile(r'checksum verification failed in file "(.*)", block (\d+)')
_LAST_FAILURE: Final = "SELECT extract(epoch FROM max(checksum_last_failure))::float8 FROM pg_stat_database"
_DATABASE: Final = "SELECT datname FROM pg_database WHERE oid = %s::oid"
_RELATION: Final = """
SELECT CASE WHEN it.relkind = 'i' THEN 'index ' || it.oid::regclass || ' on ' ELSE '' END
  || CASE whole.relkind WHEN 'S' THEN 'sequence ' WHEN 'm' THEN 'materialized view '
     ELSE 'table ' END
  || whole.oid::regclass
FROM pg_class AS it
LEFT JOIN pg_index ON indexrelid = it.oid
LEFT JOIN pg_class AS owner ON owner.reltoastrelid = coalesce(indrelid, it.oid)
JOIN pg_class AS whole ON whole.oid = coalesce(owner.oid, indrelid, it.oid)
WHERE it.oid = pg_filenode_relation(%s::oid, %s::oid)
"""
"""Names a file's relation.  The long values of a table (TOAST) count as that table."""


class PageChecksums:
    """Paths are relative to the data directory.  Every call can raise PostgresError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._bad: dict[str, tuple[int, bytes]] = {}
        """One damaged block of each damaged file, with its content."""

    async def last_failure_wall_s(self) -> float | None:
        """Return when the server last read a page with a wrong checksum.  None: it never has."""
        async with local_connection(self._config) as link:
            ((failed_s,),) = await fetch_rows(link, _LAST_FAILURE, within_s=_ANSWER_S)
        return None if failed_s is None else float(failed_s)

    async def find_suspect_files(self) -> list[str]:
        """Read all files, and return those that look damaged.  Confirm each with `is_damaged`."""
        return list(await self._find_bad_blocks())

    async def is_damaged(self, path: str) -> bool | None:
        """Whether a file has a damaged page.  None: there is no such file of a relation.

        A page that is being written looks damaged too.  So it must stay the same during a check.
        """
        parts, file = _FILE.fullmatch(path), self._config.data_dir / path
        if parts is None:
            return None
        seen = self._bad.pop(path, None)
        try:
            if seen is not None and await asyncio.to_thread(_read_block, file, seen[0]) == seen[1]:
                self._bad[path] = seen
                return True
            seen = None
            for _ in range(_TRIES):
                blocks = await asyncio.to_thread(_find_zeroed_headers, file)
                blocks |= (await self._find_bad_blocks(f"--filenode={parts['filenode']}"))[path]
                if not blocks:
                    return False
                now = (min(blocks), await asyncio.to_thread(_read_block, file, min(blocks)))
                if now == seen:
                    self._bad[path] = now
                    return True
                seen = now
        except FileNotFoundError:
            return None
        except OSError as error:
            raise PostgresError(f"{file} can't be read: {error.strerror}") from None
        raise PostgresError(f"{file} keeps changing, and could not be checked")

    async def describe_relation(self, path: str) -> str:
        """Say what a file holds.  If the catalogs can't be read, name the file itself."""
        parts, what, where = _FILE.fullmatch(path), f"file {path}", ""
        assert parts is not None
        oid, database = parts["base"] or parts["spaced"], None
        try:
            async with local_connection(self._config) as link:
                for (database,) in await fetch_rows(link, _DATABASE, (oid,), within_s=_ANSWER_S):
                    where = f" of database {database}"
            space = parts["space"] or ("0" if oid else "1664")  # 1664 is pg_global.
            async with local_connection(self._config, database=database) as link:
                found = await fetch_rows(link, _RELATION, (space, parts["filenode"]), within_s=_ANSWER_S)
        except PostgresError:
            found = []
        return escape_unprintable(f"{found[0][0] if found else what}{where}")

    async def _find_bad_blocks(self, *options: str) -> defaultdict[str, set[int]]:
        """Run pg_checksums, and return the blocks with a wrong checksum in each file."""
        config = self._config
        user = process.ProgramUser(config.uid, config.gid)
        with tempfile.TemporaryDirectory(prefix="flightmode-pages-") as room:
            program = str(config.bin_dir / "pg_checksums")
            argv = ("nice", "-n", "19", "ionice", "-c", "3", program, "--check", *options, room)
            try:
                await asyncio.to_thread(_fake_stopped_data_dir, config, Path(room))
                async with require_progress("pg_checksums", PostgresCommandFailed):
                    ended = await process.run_program(argv, {"LC_ALL": "C", "PATH": os.defpath}, user=user)
            except OSError as error:
                raise PostgresCommandFailed(f"{program}: {error}") from None
        found = defaultdict[str, set[int]](set)
        for file, block in _FAILED.findall(ended.complaint):
            found[file.removeprefix(f"{room}/").replace("global/real/", "global/")].add(int(block))
        # It gives up if the server deletes a file meanwhile.  That proves nothing of the rest.
        if "Checksum operation completed" not in ended.output and (options or not found):
            raise PostgresCommandFailed(f"{program}: {ended.complaint.strip()[-500:]}")
        return found


def _read_block(file: Path, number: int) -> bytes:
    with file.open("rb") as opened:
        return os.pread(opened.fileno(), _PAGE, number * _PAGE)


def _find_zeroed_headers(file: Path) -> set[int]:
    """Return the blocks that have data behind a zeroed header.  pg_checksums skips them."""
    with file.open("rb") as opened:
        pages = enumerate(iter(lambda: opened.read(_PAGE), b""))
        return {at for at, page in pages if not any(page[_UPPER]) and page.strip(b"\0")}


def _fake_stopped_data_dir(config: PostgresConfig, room: Path) -> None:
    """Make `room` look like the data directory of a stopped server."""
    real, control = config.data_dir, room / "global" / "pg_control"
    control.parent.mkdir()
    control.write_bytes(_mark_control_shut_down((real / "global" / "pg_control").read_bytes()))
    (room / "global" / "real").symlink_to(real / "global")
    for name in ("base", "pg_tblspc", "PG_VERSION"):
        (room / name).symlink_to(real / name)
    if os.geteuid() == 0:
        for each in (control, control.parent, room):
            os.chown(each, config.uid, config.gid)


def _mark_control_shut_down(control: bytes) -> bytes:
    """Change the state in a control file.  Its CRC follows the fields, whose length varies."""
    changed = bytearray(control)
    _NUMBER.pack_into(changed, _STATE, _SHUT_DOWN)
    old = new = 0
    for at in range(0, len(control) - _NUMBER.size, _NUMBER.size):
        if at > _STATE and _NUMBER.unpack_from(control, at) == (old,):
            _NUMBER.pack_into(changed, at, new)
            return bytes(changed)
        word = slice(at, at + _NUMBER.size)
        old, new = _crc32c(control[word], old), _crc32c(bytes(changed[word]), new)
    raise PostgresError("the control file was being written, or is damaged")


def _crc32c(data: bytes, crc: int) -> int:
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF
