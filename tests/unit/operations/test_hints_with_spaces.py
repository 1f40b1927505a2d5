"""Checks that hints can be pasted when the name of the cluster's directory has a space."""

import shlex
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.errors import BundleMissing, NoBackups
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout.provision import _require_backup_passphrase
from tests.unit.provision.plan_setup import TEXT


@pytest.fixture
def cluster_dir(tmp_path: Path) -> ClusterDir:
    return ClusterDir(parse_config(TEXT), tmp_path / "My Shop" / "flightmode.toml")


def test_the_hint_for_missing_backups_names_one_file(cluster_dir: ClusterDir) -> None:
    with pytest.raises(NoBackups) as raised:
        require_backups_configured(cluster_dir)
    assert shlex.split(raised.value.hint_text) == ["sensible-editor", str(cluster_dir.path)]


def test_the_hint_for_a_missing_passphrase_names_one_directory(cluster_dir: ClusterDir) -> None:
    with pytest.raises(BundleMissing) as raised:
        _require_backup_passphrase(cluster_dir)
    assert shlex.split(raised.value.hint_text) == ["ls", "-l", str(cluster_dir.home / "secrets")]
