"""A pytest plugin that keeps the servers' logs when a test fails, and says where they are.

Code that makes a directory for servers wraps its life in `keep_logs`.  A failure then finds the
logs of directories that still exist, such as a shared cluster's, and of those that the test has
already removed, such as after a failed set-up.
"""

import os
import re
import tempfile
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

FOLDER: Final = ".test-logs"
"""In the root of the checkout."""
_LOG: Final = re.compile(r"(.+\.log|log|journal\.jsonl)(\.\d+)?")
_MOST_BYTES: Final = 16 << 20
"""How much of each log's end is kept."""

Logs = dict[Path, bytes]
_in_use: list[Path] = []
_removed: list[tuple[Path, Logs]] = []
"""The directories that were given up during the current test."""


@contextmanager
def keep_logs(directory: Path) -> Iterator[None]:
    """Keep the logs below `directory` if a test fails. End the block before removing it."""
    _in_use.append(directory)
    try:
        yield
    finally:
        _in_use.remove(directory)
        _removed.append((directory, logs_below(directory)))


def logs_below(directory: Path) -> Logs:
    """The content of each log, by its relative path. Keys and databases are not among them."""
    logs: Logs = {}
    for folder, subfolders, names in os.walk(directory):
        if "PG_VERSION" in names:
            subfolders.clear()
        for path in (Path(folder, name) for name in names if _LOG.fullmatch(name)):
            if os.path.isfile(path):
                logs[path.relative_to(directory)] = _end_of(path)
    return logs


def _end_of(log: Path) -> bytes:
    try:
        with log.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _MOST_BYTES))
            return file.read(_MOST_BYTES)
    except OSError as error:
        # Some tests break the disk under a server.
        return f"could not read this log: {error}\n".encode()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        found = [*_removed, *((each, logs_below(each)) for each in _in_use)]
        if any(logs for _, logs in found):
            report.sections.append(("Logs of the servers", _write(item, found)))
    if report.when == "teardown":
        _removed.clear()
    return report


def _write(item: pytest.Item, found: list[tuple[Path, Logs]]) -> str:
    """Write the logs into a new folder that only its owner can read. Return what to tell."""
    root = item.config.rootpath / FOLDER
    root.mkdir(exist_ok=True)
    test = re.sub(r"\W+", "_", item.name)[:100]
    kept = Path(tempfile.mkdtemp(prefix=f"{time.strftime('%m%d-%H%M%S')}-{test}-", dir=root))
    lines = [f"kept in {kept}"]
    for number, (directory, logs) in enumerate(found, start=1):
        for name, content in sorted(logs.items()):
            # Two clusters of one test may have had the same directory.
            path = kept / f"{number}-{directory.name}" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            lines.append(f"  {path.relative_to(kept)}")
    return "\n".join(lines)
