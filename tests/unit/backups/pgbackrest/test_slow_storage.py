"""Tests a storage that holds weeks of WAL and lists many files slowly, as SFTP does."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import PASSPHRASE, ArchiveConfig
from flightmode.config.backup import Backup, BackupStorageKind

pytestmark = pytest.mark.slow

ANSWER_S = 5.0
FOLDERS, FILES = 3, 100
PROGRAM = """#!{python} -IS
import json, sys, time
from pathlib import Path
place = Path({files!r}, sys.argv[-1])
listed = {{".": {{"type": "path"}}}}
for each in place.rglob("*") if "--recurse" in sys.argv else place.glob("*"):
    about = {{"type": "path"}} if each.is_dir() else {{"type": "file", "size": 1, "time": 1}}
    listed[str(each.relative_to(place))] = about
if len(listed) > {files_in_time}:
    time.sleep({late_s})
print(json.dumps(listed))
"""


def main(room: Path) -> None:
    """Print the archive's segment count and size.

    Runs in a child with a fake pgBackRest in PATH.
    """
    place = Backup(kind=BackupStorageKind.DIRECTORY, path=str(room / "files"))
    config = ArchiveConfig(
        stanza="main",
        place=place,
        secrets={PASSPHRASE: "open"},
        secrets_dir=room,
        home=room / "home",
        data_dir=room / "data",
        socket_dir=room,
        port=5432,
        uid=os.getuid(),
        gid=os.getgid(),
    )

    async def ask() -> tuple[int, int]:
        archive = PgBackRest(config, answer_s=ANSWER_S)
        return len(await archive.list_segments()), await archive.total_bytes()

    print(json.dumps(asyncio.run(ask())))


def test_a_list_that_grows_for_weeks_does_not_run_into_the_deadline_of_one_question(
    tmp_path: Path,
) -> None:
    """Otherwise archiving would stop for good once the list is too long."""
    for folder in range(FOLDERS):
        wal = tmp_path / "files" / "archive" / "main" / "15-1" / f"00000001{folder:08X}"
        wal.mkdir(parents=True)
        for number in range(FILES):
            (wal / f"{wal.name}{number:08X}-{'0' * 40}.zst").touch()
    (tmp_path / "files" / "backup" / "main").mkdir(parents=True)
    program = tmp_path / "pgbackrest"
    # The list of one folder comes at once, and a longer list only after the deadline.
    slow = {"files_in_time": 2 * FILES, "late_s": ANSWER_S + 0.1}
    program.write_text(PROGRAM.format(python=sys.executable, files=str(tmp_path / "files"), **slow))
    program.chmod(0o755)
    code = f"from pathlib import Path; from {__name__} import main; main(Path({str(tmp_path)!r}))"
    ran = subprocess.run(
        [sys.executable, "-c", code],
        env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout) == [FOLDERS * FILES, FOLDERS * FILES]
