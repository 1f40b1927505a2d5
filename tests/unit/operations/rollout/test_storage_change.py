"""`config apply`, `upgrade` and `certs renew` install flightmode.toml too, so they check a new backup storage."""

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.backup_places import name_storage
from flightmode.errors import RequestWrong
from flightmode.operations.checks import storage_change
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout import rolling_update
from flightmode.operations.rollout.apply_config import config_only_rollout
from tests.unit.config.parsing_setup import GOOD

BACKUP = '\n[backup]\nkind = "s3"\nbucket = "new"\nendpoint = "s3.example.com"\n'


async def test_no_machine_gets_a_storage_that_lacks_the_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = parse_config(GOOD + BACKUP)
    still_copying = {
        "place": name_storage(config.backup),
        "heard_wall_s": 9.0,
        "problem": None,
        "complete_wall_s": None,
    }
    backups = {
        "wall_s": 9.0,
        "newest_wall_s": 9.0,
        "place": "old",
        "spans": [{}],
        "backups": [],
        "second": still_copying,
    }
    monkeypatch.setattr(ClusterDir, "find_operator_cert", Mock())
    monkeypatch.setattr(storage_change, "operator_client", lambda *_: nullcontext())
    monkeypatch.setattr(storage_change, "fetch_backups", AsyncMock(return_value=backups))
    monkeypatch.setattr(rolling_update, "check_no_node_moved", AsyncMock())
    monkeypatch.setattr(rolling_update, "find_primary", AsyncMock(return_value="ams"))
    rolling = config_only_rollout(ClusterDir(config, tmp_path / "flightmode.toml"), wait_s=1.0, report=print)
    update_machine = AsyncMock()
    monkeypatch.setattr(rolling, "plan_machines", AsyncMock(return_value=[]))
    monkeypatch.setattr(rolling, "_drain_and_update", update_machine)
    with pytest.raises(RequestWrong, match="can't become the first yet"):
        await rolling.update_all(primary_last=False)
    update_machine.assert_not_called()
