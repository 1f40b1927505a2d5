"""A file that can't be examined does not pass for a missing one."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.path_exists import path_exists
from flightmode.postgres.system.durable_file_operations import is_empty
from flightmode.store.etcd_data_files import inspect_member_dir


def test_it_tells_what_is_there_from_what_is_missing(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "dangling").symlink_to("missing")
    (tmp_path / "loop").symlink_to("loop")
    names = (".", "file", "missing", "file/below", "dangling", "loop")
    assert [name for name in names if path_exists(tmp_path / name)] == [".", "file"]


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
def test_unreadable_data_is_not_empty(tmp_path: Path, number: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "stat", Mock(side_effect=OSError(number, "unreadable")))
        for inspect in (is_empty, inspect_member_dir):
            with pytest.raises(OSError, match="unreadable"):
                inspect(tmp_path)
