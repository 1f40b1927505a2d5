"""The setup that `test_adopt.py` shares with other tests."""

import os
import pwd
import subprocess
from pathlib import Path

BIN = Path("/usr/lib/postgresql/15/bin")


def run(program: str, *words: object) -> None:
    """Run one of PostgreSQL's programs, as the user postgres if we are root."""
    root = os.geteuid() == 0
    user = pwd.getpwnam("postgres").pw_uid if root else None
    argv = [str(BIN / program), *map(str, words)]
    subprocess.run(argv, user=user, cwd="/", check=True, capture_output=True, timeout=60)
