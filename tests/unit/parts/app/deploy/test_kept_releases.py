"""Tests the list of the releases, and the rollback to a chosen one."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import BuildFailed, NoEarlierRelease, NotAllowed
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import KEPT_OUTCOMES, OrderKind, OrderRequest, ReleasesRecord
from flightmode.parts.app.deploy.rules.kept_releases import find_kept_release, list_releases
from flightmode.parts.app.deploy.rules.orders import Orderer, require_permission
from tests.unit.parts.app.deploy.conducted_cluster import Cluster


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    return Cluster(monkeypatch, tmp_path)


async def test_only_a_chosen_rollback_skips_a_release_and_the_list_tells_each_outcome(cluster: Cluster) -> None:
    for release in "abc":
        await cluster.order(OrderKind.DEPLOY, release)
    cluster.broken = {"build"}
    await cluster.order(OrderKind.DEPLOY, "d")
    await cluster.order(OrderKind.ROLLBACK, "a")
    assert cluster.releases == ["c", "c"]
    await cluster.order(OrderKind.ROLLBACK, "a", is_chosen=True)
    assert cluster.story == "drain ams, a ams, undrain ams, drain fra, a fra, undrain fra"
    entries = list_releases(await cluster.read())
    assert [(each.release, each.state, each.action, each.by, each.outcome, each.code) for each in entries] == [
        ("a", "current", "rollback", "jo", "succeeded", None),
        ("a", "current", "rollback", "jo", "failed", NoEarlierRelease.code),
        ("d", None, "deploy", "jo", "failed", BuildFailed.code),
        ("c", None, "deploy", "jo", "succeeded", None),
        ("b", None, "deploy", "jo", "succeeded", None),
        ("a", "current", "deploy", "jo", "succeeded", None),
    ]
    assert "no such package" not in str(entries)


async def test_restarts_do_not_push_out_who_has_deployed_a_kept_release(cluster: Cluster) -> None:
    for release in "ab":
        await cluster.order(OrderKind.DEPLOY, release)
    for _ in range(KEPT_OUTCOMES):
        await cluster.order(OrderKind.RESTART, process="web")
    record = await cluster.read()
    assert [(each.release, each.by) for each in list_releases(record)] == [("b", "jo"), ("a", "jo")]
    assert len(record.outcomes) == KEPT_OUTCOMES


def test_a_deploy_that_was_interrupted_over_ssh_is_listed() -> None:
    entries = list_releases(ReleasesRecord(deploys=DeployRecord(history=("a",), target="b")))
    assert [(each.release, each.outcome) for each in entries] == [("b", "unfinished"), ("a", "succeeded")]


@pytest.mark.parametrize("typed", ["0123456", "0123456789ab-77aa", "0123456789ab" + "c" * 28])
def test_a_release_is_found_by_its_commit(typed: str) -> None:
    record = DeployRecord(history=("0123456789ab-77aa", "ffffffffffff-77aa"))
    assert find_kept_release(record, typed) == record.history[0]


def test_a_deputy_may_not_choose() -> None:
    request = OrderRequest("1", OrderKind.ROLLBACK, "a")
    require_permission(request, Orderer.DEPUTY)
    with pytest.raises(NotAllowed, match="may not choose"):
        require_permission(replace(request, is_chosen=True), Orderer.DEPUTY)
