"""Tests what a restore on a node needs besides the storage's key."""

from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from flightmode.daemon import restore_factories
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News


async def test_a_node_without_a_certificate_takes_etcd_for_silent(toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for each in toml.parent.rglob("*.key"):
        each.unlink()
    monkeypatch.setattr(restore_factories, "_load_storages", lambda *_: (Mock(place=Mock(every_hours=1)), None))
    said = list[News]()
    choosing = restore_factories.build_backup_chooser(load_cluster_dir(toml), "ams", cast(Any, Mock()), said.append)
    assert choosing.ask_etcd is not None
    assert await choosing.ask_etcd() is None
    assert [type(each) for each in said] == [Caution]
