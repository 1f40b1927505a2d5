"""Files for the tests of the scans of the home and of the layers."""

from pathlib import Path

SQLITE = b"SQLite format 3\0"


def write_files(home: Path, content: bytes, *names: str) -> None:
    for name in names:
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_bytes(content)
