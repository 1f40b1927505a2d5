"""The commits of a segment are read from the output of pg_waldump."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import PostgresCommandFailed
from flightmode.model.backups.backup_archive import WalCommit
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.waldump import SegmentReader
from tests.unit.postgres.sample_node import CONFIG

RECORDS = (
    "COMMIT 1970-01-01 00:00:01.500000 UTC; inval msgs: catcache 21",
    "PREPARE gid one: 1970-01-01 00:00:02.000000 UTC",
    "COMMIT_PREPARED 731: 1970-01-01 00:00:03.000000 UTC",
    "INVALIDATION ; inval msgs: catcache 55",
    "ABORT 1970-01-01 00:00:04.000000 UTC",
)


async def test_commits_and_rollbacks_are_found_although_the_last_record_is_cut_off(
    tmp_path: Path,
) -> None:
    config = replace(CONFIG, bin_dir=tmp_path, uid=os.geteuid(), gid=os.getegid())
    reader, segment = SegmentReader(config, tmp_path), tmp_path / "segment"
    head = "rmgr: Transaction len (rec/tot):     34/    34, tx:        731"
    lines = (f"{head}, lsn: 0/0000000{at}, prev 0/0, desc: {x}" for at, x in enumerate(RECORDS))
    segment.write_text("\n".join(lines))
    with pytest.raises(PostgresCommandFailed):
        await reader.read_commits(segment)
    program = tmp_path / "pg_waldump"
    program.write_text('#!/bin/sh\n/bin/cat "$2"; exit 1\n')
    program.chmod(0o755)
    found = await reader.read_commits(segment)
    assert found == [WalCommit(Lsn(0), 1.5), WalCommit(Lsn(2), 3.0), WalCommit(Lsn(4), 4.0)]
    assert not segment.exists()
