"""The conductor finishes a deploy that loses a machine after an incompatible commit."""

from pathlib import Path

import pytest

from flightmode.errors import HostUnreachable, MachineLeftOut
from flightmode.model.app.release_watch import RollbackRisk
from flightmode.model.app.releases import OrderKind
from tests.unit.parts.app.deploy.conducted_cluster import Cluster


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    deployed = Cluster(monkeypatch, tmp_path)
    await deployed.order(OrderKind.DEPLOY, "b")
    return deployed


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("lost", "story"),
    [("fra", "migrate, c ams, open ams"), ("ams", "migrate, migrate, c fra, open fra")],
    ids=["the other", "the migrating"],
)
async def test_after_an_incompatible_migration_the_survivor_switches_within_the_hold(
    cluster: Cluster, lost: str, story: str
) -> None:
    def lose_machine(happened: str) -> None:
        cluster.hosts[lost].is_off |= happened == "migrate"

    cluster.after_event = lose_machine
    cluster.incompatible_change = "drops or renames hats"
    outcome = await cluster.order(OrderKind.DEPLOY, "c")
    assert f"hold ams, hold fra, {story}" in cluster.story
    record = await cluster.read()
    assert (outcome.error.code, record.deploys.good, record.watch.rollback_risk) == (
        MachineLeftOut.code,
        "c",
        RollbackRisk.SCHEMA,
    )


def lose_ams_after_commit(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, *then_broken: str) -> None:
    ams = cluster.hosts["ams"]
    run_guard = ams._run_guard

    async def commit_and_vanish() -> bool:
        await run_guard()
        cluster.incompatible_change = ""
        cluster.broken = set(then_broken)
        ams.is_off = True
        raise HostUnreachable("ams: its runner is silent")

    monkeypatch.setattr(ams, "_run_guard", commit_and_vanish)
    cluster.incompatible_change = "drops or renames hats"


@pytest.mark.parametrize("kind", ["hold", "pause"])
async def test_a_migration_whose_machine_is_lost_after_its_commit_is_finished_on_another(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    lose_ams_after_commit(cluster, monkeypatch)
    outcome = await cluster.order(OrderKind.DEPLOY, "c", pauses=kind == "pause")
    assert f"{kind} ams, {kind} fra, migrate, c fra, open fra" in cluster.story
    record = await cluster.read()
    assert (outcome.error.code, record.deploys.good, record.watch.rollback_risk) == (
        MachineLeftOut.code,
        "c",
        RollbackRisk.SCHEMA,
    )
    cluster.hosts["ams"].is_off = False
    assert (await cluster.order(OrderKind.CATCH_UP)).error is None
    assert (cluster.releases, cluster.drained) == (["c", "c"], set())


@pytest.mark.slow
async def test_a_pause_lasts_until_the_survivor_has_switched(cluster: Cluster) -> None:
    def lose_machine(happened: str) -> None:
        cluster.hosts["fra"].is_off |= happened == "migrate"

    cluster.after_event = lose_machine
    await cluster.order(OrderKind.DEPLOY, "c", pauses=True)
    assert "pause ams, pause fra, migrate, c ams, open ams" in cluster.story


@pytest.mark.slow
async def test_the_error_of_a_repeated_migration_says_that_the_old_release_may_fail(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    lose_ams_after_commit(cluster, monkeypatch, "migrate")
    outcome = await cluster.order(OrderKind.DEPLOY, "c")
    assert "may have committed an incompatible change, so the old release may fail" in outcome.error.message
    assert (cluster.releases, cluster.hosts["fra"].hold) == (["b", "b"], "")
