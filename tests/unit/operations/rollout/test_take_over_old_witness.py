"""A surviving witness gives its WAL before anything changes there, and a serving one is left alone."""

from collections.abc import Collection
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.errors import HostUnfit, HostUnreachable, RequestRefused, RequestWrong, WitnessWalUnavailable
from flightmode.errors.base import ErrorCase
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout import provision
from flightmode.operations.rollout import take_over_old_witness as module
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint
from flightmode.provision.service_probes.old_nodes_probe import NONE_FOUND
from flightmode.provision.uninstall import DELETION, KEPT
from flightmode.remote.port import RemoteCommandResult
from flightmode.remote.ssh import SshHost
from tests.unit.provision.plan_setup import BUNDLE, CONFIG

DIRECTORY = ClusterDir(CONFIG, Path("flightmode.toml"))
NODES = ("ams", "fra", "wit")


def fake_hosts(
    monkeypatch: pytest.MonkeyPatch,
    members: Collection[str],
    etcd_says: str = "alone",
    sign: str = NONE_FOUND,
    with_data: Collection[str] = (),
) -> AsyncMock:
    """Return a record of the changes."""

    async def connect(name: str, *_: object) -> Mock:
        async def run(command: str, **_: object) -> RemoteCommandResult:
            if "find_sign_of_life" in command:
                return RemoteCommandResult(0, sign, "")
            exists = name in (members if "/member" in command else with_data)
            return RemoteCommandResult(0, etcd_says if "ActiveState" in command else "" if exists else "no", "")

        host = Mock(run=run, close=AsyncMock())
        host.name = name
        return host

    changes = AsyncMock()
    monkeypatch.setattr(SshHost, "connect", connect)
    monkeypatch.setattr(module, "carry_witness_store", changes.carry)
    monkeypatch.setattr(module, "_remove_old_cluster", changes.remove)
    monkeypatch.setattr(module, "load_host_bundle", lambda *_: BUNDLE)
    monkeypatch.setattr(module, "connect_to_hosts", lambda *_: nullcontext({}))
    monkeypatch.setattr(module, "build_release", Mock())
    for check in ("plan_all_hosts", "check_ports"):
        monkeypatch.setattr(module, check, AsyncMock())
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


@pytest.mark.parametrize("sign", ["its node fra answers at 192.0.2.2", ""])
async def test_a_witness_whose_cluster_has_a_node_left_is_refused(monkeypatch: pytest.MonkeyPatch, sign: str) -> None:
    changes = fake_hosts(monkeypatch, ["wit"], sign=sign)
    with pytest.raises(RequestWrong, match="still runs"):
        await module.take_over_old_witness(DIRECTORY, NODES, Mock())
    assert changes.mock_calls == []


@pytest.mark.parametrize("node", ["ams", "fra"])
async def test_a_node_with_a_database_keeps_its_witness(monkeypatch: pytest.MonkeyPatch, node: str) -> None:
    changes = fake_hosts(monkeypatch, ["wit"], with_data=[node])
    await module.take_over_old_witness(DIRECTORY, NODES, Mock())
    changes.remove.assert_not_called()


async def test_a_failed_login_ends_only_a_run_that_needs_the_witness(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SshHost, "connect", AsyncMock(side_effect=HostUnreachable("wit is silent")))
    await module.take_over_old_witness(DIRECTORY, ("ams", "fra"), Mock())
    with pytest.raises(HostUnreachable):
        await module.take_over_old_witness(DIRECTORY, NODES, Mock())


async def test_the_plan_shows_the_removal_which_keeps_etcd_s_data(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    changes, report = fake_hosts(monkeypatch, ["wit"]), Mock()
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets" / "backup-passphrase").touch()
    here = ClusterDir(CONFIG, tmp_path / "flightmode.toml")
    (plan,) = await provision.preview_plans(here, NODES, report, backup=BackupStartPoint(None))
    titles = plan.step_titles
    assert (plan.name, changes.mock_calls) == ("wit", [])
    assert titles.index("stop everything") < titles.index("move etcd's old data aside") < titles.index(DELETION)
    assert KEPT not in titles
    assert "removes that cluster from wit" in str(report.call_args_list)


@pytest.mark.parametrize("check", ["plan_all_hosts", "check_ports"])
async def test_an_unfit_node_is_refused_before_any_change(monkeypatch: pytest.MonkeyPatch, check: str) -> None:
    changes, refuse = fake_hosts(monkeypatch, ["wit"]), AsyncMock(side_effect=HostUnfit("nothing was changed"))
    monkeypatch.setattr(module, check, refuse)
    with pytest.raises(HostUnfit):
        await module.take_over_old_witness(DIRECTORY, NODES, Mock())
    assert changes.mock_calls == []
    assert [each.name for each in refuse.call_args.args[1]] == ["ams", "fra"]


async def test_a_run_for_some_machines_frees_no_witness(monkeypatch: pytest.MonkeyPatch) -> None:
    changes = fake_hosts(monkeypatch, ["fra", "wit"])
    await module.take_over_old_witness(DIRECTORY, ("ams", "wit"), Mock())
    changes.remove.assert_not_called()


async def test_wal_without_room_stops_a_restore_of_the_newest_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    changes = fake_hosts(monkeypatch, ["wit"])
    changes.carry.side_effect = [
        WitnessWalUnavailable("ams has no room for it"),
        WitnessWalUnavailable("it has none", case=ErrorCase.NO_WAL),
    ]
    with pytest.raises(RequestRefused, match="--drop-commits"):
        await module.take_over_old_witness(DIRECTORY, NODES, Mock(), needs_all=True)
    changes.remove.assert_not_called()
    await module.take_over_old_witness(DIRECTORY, NODES, Mock(), needs_all=True)
    changes.remove.assert_called_once()
