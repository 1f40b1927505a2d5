"""Packs what the standby lacks of the new directory, and builds the standby's directory from it.

pg_upgrade has linked the users' tables and indexes from the old directory.  The standby has those
too, and links its own.  Everything else is small, and is sent.
"""

import gzip
import io
import json
import os
import re
import shutil
import tarfile
import zlib
from collections import defaultdict
from dataclasses import asdict, dataclass
from pathlib import Path, PurePosixPath
from typing import IO, Final

from flightmode.errors import StandbyDiffers, UpgradeFailed
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir.initdb_clone_rewind import connect_to_peer
from flightmode.postgres.settings import REWIND, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process.symlink_safe_path import GuardedPath

PACK: Final = "flightmode.upgrade.tar.gz"
"""It lies in the new data directory, where the role `flightmode_rewind` can read it."""
_MANIFEST: Final = "manifest.json"
_RELATION: Final = re.compile(r"(\d+)(?:_fsm|_vm)?(?:\.\d+)?")
"""The forks and segments of a relation, except the init fork of an unlogged one (manual, 73.1)."""
_PIECE: Final = "SELECT pg_read_binary_file(%s, %s, %s, false)"
_PIECE_BYTES: Final = 4 << 20
_PIECE_S: Final = 60.0
COMPARED: Final = (
    "Database system identifier",
    "Latest checkpoint location",
    "Latest checkpoint's TimeLineID",
    "Data page checksum version",
)
"""The fields of the old control file that must be equal on both nodes."""


@dataclass(frozen=True, slots=True)
class StandbyManifest:
    """What the standby must have."""

    control: dict[str, str]
    linked: dict[str, list[str]]
    """The linked relations' file numbers, for each database's directory."""


def pack_standby_files(config: PostgresConfig, new: Path, control: dict[str, str]) -> None:
    """Write the pack into the new directory.  No server may have written a linked file."""
    linked, sent = defaultdict[str, set[str]](set), list[Path]()
    for path in sorted(new.rglob("*")):
        inside, relation = path.relative_to(new), _RELATION.fullmatch(path.name)
        old = config.data_dir / inside
        if relation is None or not old.is_file() or not old.samefile(path):
            sent.append(path)
        elif not path_exists(path.with_name(f"{relation[1]}_init")):
            # A standby has no rows of an unlogged table.  Its promotion makes an empty one.
            linked[str(inside.parent)].add(relation[1])
    manifest = StandbyManifest(control, {name: sorted(found) for name, found in linked.items()})
    text = json.dumps(asdict(manifest)).encode()
    (new / PACK).touch(0o600)
    with tarfile.open(new / PACK, "w:gz", compresslevel=1, dereference=True) as tar:
        first = tarfile.TarInfo(_MANIFEST)
        first.size = len(text)
        tar.addfile(first, io.BytesIO(text))
        for path in sent:
            _add_to_pack(tar, path, str(path.relative_to(new)))
    durable_file_operations.chown_to_postgres(config, new / PACK)


def _add_to_pack(tar: tarfile.TarFile, path: Path, name: str) -> None:
    """`tar.add` would follow a link to a secret of the node."""
    if path.is_socket():
        return
    member = tar.gettarinfo(path, name)
    if member.isfile():
        with GuardedPath(path).open("rb") as file:
            tar.addfile(member, file)
    else:
        tar.addfile(member)


async def download_pack(config: PostgresConfig, member: str, into: Path) -> None:
    """Fetch the pack from the new primary's server.  Raises SourceNotReady."""
    async with connect_to_peer(config, member, REWIND, options="-csearch_path=pg_catalog") as source:
        with await run_in_thread(lambda: into.open("wb")) as file:
            while True:
                asked = (PACK, file.tell(), _PIECE_BYTES)
                ((piece,),) = await fetch_rows(source, _PIECE, asked, within_s=_PIECE_S)
                if await run_in_thread(file.write, piece) < _PIECE_BYTES:
                    return


def build_dir_from_pack(config: PostgresConfig, packed: Path, new: Path, control: dict[str, str]) -> None:
    """Build the directory `new`.  `control` is from the standby's old directory.

    Raises StandbyDiffers, UpgradeFailed.
    """
    durable_file_operations.create_empty_directory(config, new)
    try:
        with gzip.open(packed) as stream, tarfile.open(fileobj=stream, mode="r|") as tar:
            members = iter(tar)
            manifest = StandbyManifest(**json.load(_open_tar_member(tar, next(members))))
            _check_same_control_data(manifest.control, control)
            for member in members:
                _extract_tar_member(config, tar, member, _safe_join(new, member.name))
            # gzip compares its checksum at the end of the stream.
            stream.read()
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, ValueError) as failure:
        raise UpgradeFailed(f"the primary's files arrived damaged: {failure}") from None
    for directory, relations in manifest.linked.items():
        _link_relation_files(_safe_join(config.data_dir, directory), _safe_join(new, directory), set(relations))


def _check_same_control_data(theirs: dict[str, str], ours: dict[str, str]) -> None:
    for name in COMPARED:
        if theirs[name] != ours[name]:
            told = f"{name} is {ours[name]} here, but was {theirs[name]} on the primary"
            raise StandbyDiffers(f"this standby's data differ from the primary's: {told}")


def _safe_join(directory: Path, name: str) -> Path:
    inside = PurePosixPath(name)
    if inside.is_absolute() or ".." in inside.parts:
        raise UpgradeFailed(f"the primary has sent {name!r}, which is outside the data directory")
    return directory / inside


def _open_tar_member(tar: tarfile.TarFile, member: tarfile.TarInfo) -> IO[bytes]:
    content = tar.extractfile(member) if member.isfile() else None
    if content is None:
        raise UpgradeFailed(f"the primary has sent {member.name!r}, which is no plain file")
    return content


def _extract_tar_member(config: PostgresConfig, tar: tarfile.TarFile, member: tarfile.TarInfo, path: Path) -> None:
    if member.isdir():
        path.mkdir(0o700)
    else:
        with path.open("xb") as file:
            os.fchmod(file.fileno(), 0o600)
            shutil.copyfileobj(_open_tar_member(tar, member), file, 1 << 20)
    durable_file_operations.chown_to_postgres(config, path)


def _link_relation_files(old: Path, new: Path, relations: set[str]) -> None:
    """Link the files that the standby has of these relations.

    They may be other files than the primary's: free space maps and empty pages are not in the WAL.
    """
    here = {path.name for path in old.iterdir()} if path_exists(old) else set()
    if missing := relations - here:
        raise StandbyDiffers(f"this standby lacks the file {old / min(missing)}")
    for name in here:
        if (relation := _RELATION.fullmatch(name)) and relation[1] in relations:
            os.link(old / name, new / name)
