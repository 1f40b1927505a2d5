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


@pytest.mark.slow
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


@pytest.mark.slow
async def test_restarts_do_not_push_out_who_has_deployed_a_kept_release(cluster: Cluster) -> None:
    for release in "ab":
        await cluster.order(OrderKind.DEPLOY, release)
    for _ in range(KEPT_OUTCOMES):
        await cluster.order(OrderKind.RESTART, process="web")
    record = await cluster.read()
    assert [(each.release, each.by) for each in list_releases(record)] == [("b", "jo"), ("a", "jo")]
    assert len(record.outcomes) == KEPT_OUTCOMES


@pytest.mark.slow
async def test_a_failed_release_that_is_kept_is_never_listed_as_a_success(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "a")
    await cluster.order(OrderKind.DEPLOY, "b", without=("fra",))
    for _ in range(KEPT_OUTCOMES):
        await cluster.order(OrderKind.RESTART, process="web")
    newest = list_releases(await cluster.read())[0]
    assert (newest.release, newest.state, newest.by, newest.outcome) == ("b", "current", "jo", "failed")


def test_a_deploy_that_was_interrupted_over_ssh_is_listed() -> None:
    entries = list_releases(ReleasesRecord(deploys=DeployRecord(history=("a",), target="b")))
    assert [(each.release, each.outcome) for each in entries] == [("b", "unfinished"), ("a", "unknown")]


@pytest.mark.parametrize("typed", ["0123456", "0123456789ab-77aa", "0123456789ab" + "c" * 28])
def test_a_release_is_found_by_its_commit(typed: str) -> None:
    record = DeployRecord(history=("0123456789ab-77aa", "ffffffffffff-77aa"))
    assert find_kept_release(record, typed) == record.history[0]


@pytest.mark.parametrize("typed", ["1", "12", "123", ""])
def test_a_number_of_steps_is_not_taken_for_the_start_of_a_commit(typed: str) -> None:
    with pytest.raises(NoEarlierRelease, match="at least 4"):
        find_kept_release(DeployRecord(history=("123456789abc", "eeeeeeeeeeee", "ffffffffffff")), typed)


def test_a_deputy_may_not_choose() -> None:
    request = OrderRequest("1", OrderKind.ROLLBACK, "a")
    require_permission(request, Orderer.DEPUTY)
    with pytest.raises(NotAllowed, match="may not choose"):
        require_permission(replace(request, is_chosen=True), Orderer.DEPUTY)
