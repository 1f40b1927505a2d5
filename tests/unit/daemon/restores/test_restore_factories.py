"""Tests what a restore on a node needs besides the storage's key."""

from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from flightmode.daemon.restores import restore_factories
from flightmode.errors import ConfigError
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress


async def test_a_missing_certificate_is_no_silent_etcd(toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for each in toml.parent.rglob("*.key"):
        each.unlink()
    monkeypatch.setattr(restore_factories, "_load_storages", lambda *_: (Mock(place=Mock(every_hours=1)), None))
    choosing = restore_factories.build_backup_chooser(load_cluster_dir(toml), "ams", cast(Any, Mock()), ignore_progress)
    assert choosing.ask_etcd is not None
    with pytest.raises(ConfigError):
        await choosing.ask_etcd()
