"""The conductor tries the previous release, and the trial may be interrupted."""

import itertools
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from flightmode.errors import (
    ChangeUnsettled,
    DeployUnfinished,
)
from flightmode.model.app.release_watch import Suspicion, Symptom
from flightmode.model.app.releases import OrderKind
from flightmode.parts.app.deploy.drains import DeployTraffic
from flightmode.parts.app.deploy.rules.catch_up import find_catch_up_reason
from flightmode.parts.app.deploy.rules.orders import open_trial
from tests.tiers.marks import sample_in_core
from tests.unit.parts.app.deploy.conducted_cluster import Cluster
from tests.unit.parts.app.deploy.two_machines import Killed

ERRORS = Suspicion(Symptom.ERRORS, "errors")
TASKS = Suspicion(Symptom.FAILED_TASKS, "failures", tasks=("mail",))


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    """Releases a and b were deployed over SSH, as before an upgrade."""
    deployed = Cluster(monkeypatch, tmp_path)
    await deployed.deploy("a")
    await deployed.deploy("b")
    await deployed.order(OrderKind.CATCH_UP)
    return deployed


async def test_a_trial_that_helps_takes_both_machines_back(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    outcome = await cluster.order(OrderKind.TRIAL)
    assert cluster.story == "drain ams, b ams, undrain ams, judge ams, drain fra, b fra, undrain fra"
    assert (outcome.result.release, outcome.seen) == ("b", "what was seen")


@pytest.mark.slow
async def test_a_trial_that_does_not_help_goes_forward_again(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    cluster.is_going_back_better = False
    outcome = await cluster.order(OrderKind.TRIAL)
    assert cluster.story == "drain ams, b ams, undrain ams, judge ams, drain ams, c ams, undrain ams"
    assert (outcome.result, outcome.seen) == (None, "what was seen")
    deploys = (await cluster.read()).deploys
    assert (deploys.history, deploys.target) == (("a", "b", "c"), "")


async def order_trial(cluster: Cluster, suspicion: Suspicion) -> None:
    await cluster.records.update(lambda record: open_trial(record, suspicion, order_id="trial", by="ams", wall_s=0))
    cluster.events.clear()


async def deploy_and_order_trial(cluster: Cluster, suspicion: Suspicion = ERRORS) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    await order_trial(cluster, suspicion)


@pytest.mark.slow
async def test_a_trial_for_tasks_is_judged_on_all_machines_and_may_be_repeated(cluster: Cluster) -> None:
    going_back = "drain ams, b ams, undrain ams, judge ams, drain fra, b fra, undrain fra, judge ams fra"
    await deploy_and_order_trial(cluster, TASKS)
    cluster.is_going_back_better = False
    cluster.needs_repeat = True
    assert (await cluster.conduct()).result is None
    assert cluster.story.startswith(going_back)
    assert (cluster.releases, cluster.drained, cluster.gaps) == (["c", "c"], set(), 0)
    watch = (await cluster.read()).watch
    assert (watch.has_tried, watch.awaits_repeat, watch.tried_symptoms) == (False, True, (TASKS.symptom,))

    await order_trial(cluster, TASKS)
    cluster.is_going_back_better = True
    cluster.needs_repeat = False
    assert (await cluster.conduct()).result.release == "b"
    assert cluster.story == going_back


@pytest.mark.slow
@pytest.mark.parametrize(("suspicion", "is_last"), [(ERRORS, True), (Suspicion(Symptom.SLOW_PAGES, "slow"), False)])
async def test_only_a_trial_for_errors_ends_the_watch(cluster: Cluster, suspicion: Suspicion, *, is_last: bool) -> None:
    await deploy_and_order_trial(cluster, suspicion)
    cluster.is_going_back_better = False
    await cluster.conduct()
    assert (await cluster.read()).watch.has_tried == is_last


def refuse_traffic_step(patch: pytest.MonkeyPatch, step: str, number: int) -> None:
    carry_out = getattr(DeployTraffic, step)
    calls = itertools.count(1)

    async def refuse(*arguments: Any, **options: Any) -> Any:
        if next(calls) == number:
            raise DeployUnfinished("refused")
        return await carry_out(*arguments, **options)

    patch.setattr(DeployTraffic, step, refuse)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["drain_machine", "undrain_machine"])
@pytest.mark.parametrize(("number", "is_better", "wanted"), [(1, True, "c"), (2, True, "b"), (2, False, "c")])
async def test_a_catch_up_ends_an_unfinished_trial_by_its_verdict(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, step: str, number: int, *, is_better: bool, wanted: str
) -> None:
    await deploy_and_order_trial(cluster)
    cluster.is_going_back_better = is_better
    with monkeypatch.context() as patch:
        refuse_traffic_step(patch, step, number)
        assert (await cluster.conduct()).error.code == DeployUnfinished.code
    assert find_catch_up_reason(await cluster.read(), dict(zip(cluster.hosts, cluster.releases, strict=True)))
    assert (await cluster.order(OrderKind.CATCH_UP)).error is None
    record = await cluster.read()
    assert (cluster.releases, cluster.drained, cluster.gaps) == ([wanted, wanted], set(), 0)
    assert (record.deploys.good, record.deploys.target) == (wanted, "")
    assert find_catch_up_reason(record, dict.fromkeys(cluster.hosts, wanted)) == ""


@pytest.mark.slow
async def test_a_catch_up_does_not_undo_a_person_s_unfinished_rollback(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await deploy_and_order_trial(cluster)
    cluster.is_going_back_better = False
    await cluster.conduct()
    with monkeypatch.context() as patch:
        refuse_traffic_step(patch, "drain_machine", 2)
        await cluster.order(OrderKind.ROLLBACK)
    assert (await cluster.order(OrderKind.CATCH_UP)).error.code == ChangeUnsettled.code
    assert cluster.releases == ["b", "c"]


@pytest.mark.parametrize("is_better", [True, False])
@pytest.mark.parametrize("changes", sample_in_core(range(1, 31, 3), 13))
async def test_an_interrupted_trial_for_tasks_ends_by_its_verdict(
    cluster: Cluster, changes: int, *, is_better: bool
) -> None:
    await deploy_and_order_trial(cluster, TASKS)
    cluster.is_going_back_better = is_better
    cluster.lives = changes
    with suppress(Killed):
        await cluster.conduct()
    cluster.lives = -1
    if (await cluster.read()).order is not None:
        await cluster.conduct()
    await cluster.order(OrderKind.CATCH_UP)
    assert (cluster.releases, cluster.drained) == (["b" if is_better else "c"] * 2, set())
    assert (await cluster.read()).deploys.target == ""


@pytest.mark.parametrize("is_better", [True, False])
@pytest.mark.parametrize("changes", sample_in_core(range(1, 19), 5, 13))
async def test_an_interrupted_trial_keeps_its_verdict_and_goes_back_only_once(
    cluster: Cluster, changes: int, *, is_better: bool
) -> None:
    await deploy_and_order_trial(cluster)
    cluster.is_going_back_better = is_better
    cluster.lives = changes
    with suppress(Killed):
        await cluster.conduct()
    cluster.lives = -1
    if (await cluster.read()).order is not None:
        await cluster.conduct()
    events = list(cluster.events)
    await cluster.order(OrderKind.CATCH_UP)
    events += cluster.events
    assert (cluster.releases, cluster.drained) == (["b" if is_better else "c"] * 2, set())
    assert (await cluster.read()).deploys.target == ""
    assert "c ams" not in events or not {"b ams", "b fra"} & {*events[events.index("c ams") :]}
