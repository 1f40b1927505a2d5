"""How `flightmode check` judges the backup storage's key, which every database node holds."""

import pytest

from flightmode.cli.commands.check import _dump_finding
from flightmode.daemon.check_command_checks import check_storage_key_rights
from flightmode.model.backups.backup_archive import StorageTrial
from flightmode.model.backups.deletion_protection_report import StorageProtection
from tests.unit.daemon.check_backup_key_setup import SAFE


@pytest.mark.parametrize(
    ("trial", "level", "words"),
    [
        (StorageTrial(deletes=False), "warning", "old backups stay forever"),
        (
            StorageTrial(True, StorageProtection(keeps_versions=False)),
            "warning",
            "keeps no old versions",
        ),
        (StorageTrial(True, StorageProtection()), "warning", "it is unknown whether"),
        (StorageTrial(True, SAFE), "ok", "can't destroy"),
    ],
)
def test_a_key_that_can_destroy_or_never_tidies_up_is_a_warning(trial: StorageTrial, level: str, words: str) -> None:
    (found,) = check_storage_key_rights(trial)
    assert _dump_finding(found)["level"] == level
    assert words in found.what


def test_a_key_that_can_t_delete_can_still_overwrite() -> None:
    _, found = check_storage_key_rights(StorageTrial(False, StorageProtection(keeps_versions=False)))
    assert found.what.startswith("a node's key could destroy")


def test_a_storage_that_is_no_bucket_has_no_settings_to_fix() -> None:
    assert list(check_storage_key_rights(StorageTrial(deletes=True))) == []
