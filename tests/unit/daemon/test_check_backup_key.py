"""How `flightmode check` judges the backup storage's key, which every database node holds."""

import pytest

from flightmode.daemon.check import about_key
from flightmode.model.archive import Trial
from flightmode.model.protection import Protection

SAFE = Protection(
    keeps_versions=True,
    deletes_new_versions=False,
    deletes_unlocked_versions=False,
    open_settings=(),
    expires_versions_soon=False,
)


@pytest.mark.parametrize(
    ("trial", "level", "words"),
    [
        (Trial(deletes=False), "warning", "old backups stay forever"),
        (Trial(True, Protection(keeps_versions=False)), "warning", "keeps no old versions"),
        (Trial(True, Protection()), "warning", "it is unknown whether"),
        (Trial(True, SAFE), "ok", "can't destroy"),
    ],
)
def test_a_key_that_can_destroy_or_never_tidies_up_is_a_warning(
    trial: Trial, level: str, words: str
) -> None:
    (found,) = about_key(trial)
    assert found.level == level
    assert words in found.what


def test_a_key_that_can_t_delete_can_still_overwrite() -> None:
    _, found = about_key(Trial(False, Protection(keeps_versions=False)))
    assert found.what.startswith("a node's key could destroy")


def test_a_storage_that_is_no_bucket_has_no_settings_to_fix() -> None:
    assert list(about_key(Trial(deletes=True))) == []
