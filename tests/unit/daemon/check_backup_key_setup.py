"""The setup that `test_check_backup_key.py` shares with other tests."""

from flightmode.model.backups.deletion_protection_report import StorageProtection

SAFE = StorageProtection(
    keeps_versions=True,
    deletes_new_versions=False,
    deletes_unlocked_versions=False,
    open_settings=(),
    expires_versions_soon=False,
)
