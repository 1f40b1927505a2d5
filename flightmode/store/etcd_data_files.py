"""Finds out whether a stopped etcd member still has its log, which holds its votes.

etcd takes NUL bytes for the end of its log, and a missing log for a first start.  Its database
file knows better: it has the index of the last entry that was applied.
Source: the formats in etcd's `wal/doc.go` and `raft.proto`, and bbolt's meta page.
"""

import mmap
import os
import re
import struct
from array import array
from pathlib import Path
from typing import Final

from flightmode.model.cluster.etcd_start import EtcdData
from flightmode.path_exists import path_exists

_META: Final = struct.Struct("<16xI4xI4xQ24xQ")
"""The magic number, the page size, the root page and the transaction."""
_MAGIC: Final = 0xED0CDAED
_APPLIED: Final = re.compile(rb"consistent_index(.{8})", re.DOTALL)
_INDEXED: Final = re.compile(
    rb"\x08(?:\x02\x10N\x1aN\x08N\x10N\x18|\x05\x10N\x1aN\x08)(N)".replace(b"N", rb"[\x80-\xff]*[\x00-\x7f]")
)
"""The record of an entry or of a snapshot, up to its index.  N is a number."""


def inspect_member_dir(member: Path) -> EtcdData:
    """Judge the directory `member`.  Raises OSError."""
    names = os.listdir(member / "wal") if path_exists(member / "wal") else []
    logs = sorted((member / "wal" / name for name in names if name.endswith(".wal")), reverse=True)
    applied = read_applied_index(member / "snap" / "db")
    if not logs:
        return EtcdData.FORGOT if applied else EtcdData.NONE
    is_whole = not _is_blank(logs[0]) and any(_reaches_index(each, applied) for each in logs)
    return EtcdData.WHOLE if is_whole else EtcdData.FORGOT


def read_applied_index(database: Path) -> int:
    """Return 0 for an unreadable file.  etcd itself refuses that, or builds it again from the log."""
    if not path_exists(database):
        return 0
    with database.open("rb") as file:
        pages = (os.pread(file.fileno(), _META.size, at).ljust(_META.size) for at in (0, mmap.PAGESIZE))
        size_bytes = database.stat().st_size
        roots = [
            (transaction, root * page_bytes)
            for magic, page_bytes, root, transaction in map(_META.unpack, pages)
            if magic == _MAGIC and root * page_bytes < size_bytes
        ]
        found = _APPLIED.search(os.pread(file.fileno(), mmap.PAGESIZE, max(roots)[1])) if roots else None
    return int.from_bytes(found[1], "big") if found else 0


def _is_blank(log: Path) -> bool:
    with log.open("rb") as file:
        return not any(file.read(8))


def _reaches_index(path: Path, index: int) -> bool:
    if _is_blank(path):
        return False
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as log:
        starts, at = array("Q"), 0
        while length := int.from_bytes(log[at : at + 7], "little"):
            starts.append(at + 8)
            at = min(at + 8 + length + -length % 8, len(log))
        return any(
            sum((byte & 0x7F) << 7 * place for place, byte in enumerate(found[1])) >= index
            for start in reversed(starts)
            if (found := _INDEXED.match(log[start : start + 64]))
        )
