"""The setup that `test_proxy_socket_dir.py` shares with other tests."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

USER = "daemon"
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")


@pytest.fixture
def room() -> Iterator[Path]:
    """A directory that every user may enter."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)
