"""A surviving witness gives its WAL before anything changes there, and a serving one is left alone."""

from collections.abc import Collection
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.errors import HostUnreachable, RequestWrong, WitnessWalUnavailable
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout import take_over_old_witness as module
from flightmode.remote.port import RemoteCommandResult
from flightmode.remote.ssh import SshHost
from tests.unit.provision.test_plan import CONFIG

DIRECTORY = ClusterDir(CONFIG, Path("flightmode.toml"))
NODES = ("ams", "fra", "wit")


def fake_hosts(monkeypatch: pytest.MonkeyPatch, members: Collection[str], etcd_says: str = "alone") -> AsyncMock:
    """Return a record of the changes."""

    async def connect(name: str, *_: object) -> Mock:
        async def run(command: str, **_: object) -> RemoteCommandResult:
            exists = "/member" in command and name in members
            return RemoteCommandResult(0, etcd_says if "ActiveState" in command else "" if exists else "no", "")

        host = Mock(run=run, close=AsyncMock())
        host.name = name
        return host

    changes = AsyncMock()
    monkeypatch.setattr(SshHost, "connect", connect)
    monkeypatch.setattr(module, "carry_witness_store", changes.carry)
    monkeypatch.setattr(module, "_remove_old_cluster", changes.remove)
    return changes


@pytest.mark.parametrize(
    ("members", "done"), [(["wit"], ["carry", "remove"]), ([], ["carry"]), (["fra", "wit"], ["carry"])]
)
async def test_only_a_witness_that_is_left_over_is_freed(
    monkeypatch: pytest.MonkeyPatch, members: list[str], done: list[str]
) -> None:
    changes = fake_hosts(monkeypatch, members)
    await module.take_over_old_witness(DIRECTORY, NODES, Mock())
    assert [each[0] for each in changes.mock_calls] == done


@pytest.mark.parametrize("etcd_says", ["majority", ""])
async def test_a_witness_that_may_still_serve_is_refused(monkeypatch: pytest.MonkeyPatch, etcd_says: str) -> None:
    changes = fake_hosts(monkeypatch, ["wit"], etcd_says)
    with pytest.raises(RequestWrong, match="still runs"):
        await module.take_over_old_witness(DIRECTORY, NODES, Mock())
    assert changes.mock_calls == []


@pytest.mark.parametrize("failure", [WitnessWalUnavailable("it has none"), HostUnreachable("it is silent")])
async def test_wal_that_does_not_come_is_only_reported(monkeypatch: pytest.MonkeyPatch, failure: Exception) -> None:
    fake_hosts(monkeypatch, []).carry.side_effect = failure
    report = Mock()
    await module.take_over_old_witness(DIRECTORY, NODES, report)
    assert "was not copied" in str(report.call_args)
