"""A file that is empty or full of NUL bytes is replaced or refused.  It never reads as "all is well"."""

from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.backups.pgbackrest.ancestry import read_ancestry
from flightmode.daemon.agent import machine_id
from flightmode.errors import FlightmodeError
from flightmode.model.backups.stanza import UPGRADES
from flightmode.parts.app.release.static.static_store import collect_releases
from flightmode.parts.entry.haproxy.accepted_config import EntryStateDir
from flightmode.parts.staging.steward.copy_lifetime_duty import StagingRecordFile
from flightmode.pki import read_secret, write_private
from flightmode.pki.revoked_serials import read_shipped_serials
from flightmode.pki.signing_keys import read_order_keys
from flightmode.postgres.datadir.offline_state import read_major_version
from flightmode.postgres.datadir.timeline_history import read_history
from flightmode.postgres.major_upgrade.workspace import UpgradeWorkspace
from flightmode.postgres.system.password_files import read_password

pytestmark = pytest.mark.parametrize("blank", [b"", bytes(64)], ids=["empty", "nuls"])

REFUSED: dict[str, Callable[[Path], object]] = {
    "revoked": lambda home: read_shipped_serials(home / "revoked"),
    "order-key": read_order_keys,
    "app": lambda home: read_secret(home, "app"),
    "replication": lambda home: read_password(Mock(secrets_dir=home), "replication"),
    "PG_VERSION": read_major_version,
    "flightmode.ancestry": lambda home: read_ancestry(home, "main"),
    UPGRADES: lambda home: read_ancestry(home, "main"),
    "data.upgrade/notes.json": lambda home: UpgradeWorkspace(Mock(data_dir=home / "data")).read_notes(),
    "plan.json": lambda home: EntryStateDir(home).load_plan(),
}
DEPLOY = {"needed": [], "target": "a", "built": []}
REPLACED: dict[str, Callable[[Path], object]] = {
    "machine-id": lambda home: machine_id(home, home / "machine-id").isalnum(),
    "pg_wal/00000002.history": lambda home: read_history(home, 2) is None,
    "peer-0": lambda home: not EntryStateDir(home).has_file("peer-0"),
    "copy.json": lambda home: (found := StagingRecordFile(home / "copy", (0, 0)).read()) and not found.open,
    "catalog": lambda home: collect_releases(home, DEPLOY)["catalog"] == [],
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_file_that_guards_something_is_refused_by_name(tmp_path: Path, name: str, blank: bytes) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    write_private(tmp_path / name, blank)
    with pytest.raises((FlightmodeError, OSError), match=name):
        REFUSED[name](tmp_path)


@pytest.mark.parametrize("name", REPLACED)
def test_any_other_counts_as_missing_or_unfinished(tmp_path: Path, name: str, blank: bytes) -> None:
    for room in ("objects", "pg_wal"):
        (tmp_path / room).mkdir()
    (tmp_path / name).write_bytes(blank)
    assert REPLACED[name](tmp_path)
