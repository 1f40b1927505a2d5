"""A pgBackRest that is too old for the server is refused by name."""

import pytest

from flightmode.backups.pgbackrest.settings import check_version
from flightmode.errors import ArchiveError


@pytest.mark.parametrize(
    ("installed", "major"), [("2.45", 15), ("2.55.1", 17), ("2.55.0", 18), ("2.100", 18), ("2.60.0", 19)]
)
def test_a_version_that_knows_the_server_is_accepted(installed: str, major: int) -> None:
    assert check_version(installed, major) is None


@pytest.mark.parametrize(
    ("installed", "major", "needed"), [("2.45", 16, "2.46"), ("2.53", 17, "2.53.1"), ("2.59.1", 19, "2.59.2")]
)
def test_an_older_version_is_refused(installed: str, major: int, needed: str) -> None:
    with pytest.raises(ArchiveError, match=f"{installed} is too old.*{major} needs {needed}"):
        check_version(installed, major)
