"""The conductor carries out orders on two machines in memory, and may die or lose a machine at any step."""

import itertools
import json
import shlex
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config.release_settings import apply_release_settings
from flightmode.errors import (
    BuildFailed,
    DeployBusy,
    DeployUnfinished,
    MachineLeftOut,
    NoEarlierRelease,
    ReleaseUnhealthy,
)
from flightmode.model.app.release_watch import ReturnWatch
from flightmode.model.app.releases import OrderKind, OrderRequest, ReleaseOrder, ReleasesRecord
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.deploy.orders import conductor, session
from flightmode.parts.app.deploy.orders.session import Superseded
from flightmode.parts.app.deploy.restart import restart_drained
from flightmode.parts.app.deploy.rules.catch_up import find_catch_up_reason
from flightmode.parts.app.deploy.rules.next_step import find_rollback_release
from flightmode.parts.app.deploy.rules.orders import Orderer, open_order
from flightmode.parts.app.machines import deploy_machines
from flightmode.parts.app.machines.lock_scripts import BUSY
from flightmode.remote.port import RemoteCommandResult
from tests.tiers.marks import sample_in_core
from tests.unit.parts.app.deploy import conducted_cluster
from tests.unit.parts.app.deploy.conducted_cluster import ARCHIVE, DIGEST, Cluster, Runner, count_start
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, Host, Killed


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cluster:
    """Releases a and b were deployed over SSH, as before an upgrade."""
    deployed = Cluster(monkeypatch, tmp_path)
    await deployed.deploy("a")
    await deployed.deploy("b")
    await deployed.order(OrderKind.CATCH_UP)
    return deployed


@pytest.mark.slow
async def test_the_cluster_learns_the_history_from_the_machines(cluster: Cluster) -> None:
    assert cluster.story == ""
    assert (await cluster.read()).deploys.history == ("a", "b")


async def test_a_deploy_is_judged_between_the_machines_and_then_watched(cluster: Cluster) -> None:
    outcome = await cluster.order(OrderKind.DEPLOY, "c")
    steps = "migrate, drain ams, c ams, undrain ams, judge ams, drain fra, c fra, undrain fra"
    assert cluster.story == f"build ams, build fra, {steps}"
    assert (outcome.result.release, outcome.result.previous) == ("c", "b")
    record = await cluster.read()
    assert (record.order, record.deploys.good, record.watch.release, record.watch.previous) == (None, "c", "c", "b")
    assert "fra: c is healthy" in [line.text for line in (await cluster.records.read_progress()).lines]


async def test_a_release_that_fails_for_customers_never_reaches_the_second_machine(cluster: Cluster) -> None:
    cluster.harm = "9 of 10 requests got a server error"
    outcome = await cluster.order(OrderKind.DEPLOY, "c")
    assert outcome.error.code == ReleaseUnhealthy.code
    assert "c fails for customers on ams" in outcome.error.message
    assert cluster.harm in outcome.error.message
    assert "c fra" not in cluster.events
    assert (cluster.releases, cluster.drained, cluster.gaps) == (["b", "b"], set(), 0)
    record = await cluster.read()
    assert (record.watch, record.return_watch.release, record.return_watch.previous) == (None, "c", "b")


@pytest.mark.slow
async def test_the_alarm_about_the_previous_release_lasts_until_a_deploy_succeeds(cluster: Cluster) -> None:
    failing = ReturnWatch("c", "b", 0.0, harm="a page fails")
    await cluster.records.update(lambda record: replace(record, return_watch=failing))
    cluster.harm = "errors"
    await cluster.order(OrderKind.DEPLOY, "d")
    assert (await cluster.read()).return_watch == failing
    cluster.harm = ""
    await cluster.order(OrderKind.DEPLOY, "e")
    assert (await cluster.read()).return_watch is None


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("rollback", "during_flight", "release"),
    [("never", True, "c"), ("in-flight", False, "c"), ("in-flight", True, "b"), ("always", False, "b")],
)
async def test_a_deploy_is_taken_back_only_as_the_setting_says(
    cluster: Cluster, rollback: str, release: str, *, during_flight: bool
) -> None:
    config = cluster.cluster_dir.config
    alerts = config.alerts.model_copy(update={"rollback": rollback})
    cluster.cluster_dir = replace(cluster.cluster_dir, config=config.model_copy(update={"alerts": alerts}))
    cluster.harm = "errors"
    await cluster.order(OrderKind.DEPLOY, "c", during_flight=during_flight)
    assert cluster.releases == [release, release]


async def test_a_damaged_upload_reaches_no_machine(cluster: Cluster) -> None:
    (cluster.archives / DIGEST).write_bytes(ARCHIVE[:-1])
    assert "the upload on ams is damaged" in (await cluster.order(OrderKind.DEPLOY, "c")).error.message
    assert (cluster.story, (await cluster.read()).deploys.target) == ("", "")


@pytest.mark.parametrize("harm", ["", "errors"])
@pytest.mark.parametrize("changes", sample_in_core(range(1, 17), 5, 11))
async def test_the_next_conductor_finishes_a_deploy(cluster: Cluster, changes: int, harm: str) -> None:
    cluster.lives = changes
    cluster.harm = harm
    with pytest.raises(Killed):
        await cluster.order(OrderKind.DEPLOY, "c")
    outcome = await cluster.conduct()
    assert (cluster.releases, cluster.drained, cluster.gaps) == (["b" if harm else "c"] * 2, set(), 0)
    assert (outcome.error is not None) == bool(harm)
    assert cluster.events.count("migrate") == 1
    assert not harm or "c fra" not in cluster.events


@pytest.mark.parametrize("changes", sample_in_core(range(1, 19), 5, 13))
async def test_the_next_conductor_goes_back_no_further(cluster: Cluster, changes: int) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    cluster.lives = changes
    with pytest.raises(Killed):
        await cluster.order(OrderKind.ROLLBACK)
    assert (await cluster.conduct()).result.release == "b"
    record = await cluster.read()
    assert (cluster.releases, cluster.drained, record.deploys.history, record.watch) == (
        ["b", "b"],
        set(),
        ("a", "b"),
        None,
    )


@pytest.mark.parametrize("lost", ["ams", "fra"])
@pytest.mark.parametrize(
    "event",
    sample_in_core(["build fra", "migrate", "drain ams", "c ams", "undrain ams", "drain fra", "c fra"], "c ams"),
)
async def test_a_machine_that_is_lost_in_a_deploy_catches_up(cluster: Cluster, lost: str, event: str) -> None:
    def lose_machine(happened: str) -> None:
        cluster.hosts[lost].is_off |= happened == event

    cluster.after_event = lose_machine
    outcome = await cluster.order(OrderKind.DEPLOY, "c")
    (survivor,) = cluster.hosts.keys() - {lost}
    wanted = (await cluster.read()).deploys.good
    assert outcome.error.code == (MachineLeftOut if wanted == "c" else DeployUnfinished).code
    assert cluster.hosts[survivor].current == wanted
    assert survivor not in cluster.drained
    cluster.after_event = lambda _: None
    cluster.hosts[lost].is_off = False
    assert (await cluster.order(OrderKind.CATCH_UP)).error is None
    assert (cluster.releases, cluster.drained) == ([wanted, wanted], set())


async def test_a_harmful_release_goes_back_although_the_other_machine_is_lost(cluster: Cluster) -> None:
    def lose_machine(happened: str) -> None:
        cluster.hosts["fra"].is_off |= happened == "judge ams"

    cluster.after_event = lose_machine
    cluster.harm = "errors"
    outcome = await cluster.order(OrderKind.DEPLOY, "c")
    assert outcome.error.code == ReleaseUnhealthy.code
    assert (cluster.releases, (await cluster.read()).deploys.good) == (["b", "b"], "b")
    assert "ams" not in cluster.drained


async def test_a_catch_up_leaves_the_only_serving_machine_alone(cluster: Cluster) -> None:
    cluster.hosts["ams"].is_off = True
    cluster.hosts["fra"].current = cluster.hosts["fra"].passed = "a"
    assert (await cluster.order(OrderKind.CATCH_UP)).error.code == DeployUnfinished.code
    assert cluster.story == ""


async def test_a_stale_rollback_changes_nothing(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    assert (await cluster.order(OrderKind.ROLLBACK, "a")).error.code == NoEarlierRelease.code
    assert cluster.story == ""


@pytest.mark.slow
async def test_a_refused_order_says_that_no_machine_was_changed(cluster: Cluster) -> None:
    cluster.hosts["fra"].is_off = True
    error = (await cluster.order(OrderKind.DEPLOY, "c")).error
    assert (error.code, cluster.story) == (MachineLeftOut.code, "")
    assert error.message.endswith("`--without fra`.\nThe order was refused before it changed any machine.")


@pytest.mark.slow
async def test_a_refusal_in_a_second_attempt_denies_no_change(cluster: Cluster) -> None:
    def lose_machine_and_lock(happened: str) -> None:
        if happened == "c ams":
            cluster.hosts["fra"].is_off = True
            cluster.hosts["ams"].is_locked = True

    cluster.after_event = lose_machine_and_lock
    error = (await cluster.order(OrderKind.DEPLOY, "c")).error
    assert error.code == DeployBusy.code
    assert "changed" not in error.message


@pytest.mark.slow
async def test_the_cluster_accepts_a_rollback_over_ssh(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    await cluster.deploys().rollback()
    await cluster.order(OrderKind.CATCH_UP)
    record = await cluster.read()
    assert (cluster.story, record.deploys.good, record.watch) == ("", "b", None)


@pytest.mark.slow
@pytest.mark.usefixtures("app_machines")
async def test_the_cluster_accepts_a_rollback_over_ssh_that_left_a_machine_out(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    with pytest.raises(MachineLeftOut):
        await cluster.deploys("ams").rollback()
    assert (await cluster.order(OrderKind.CATCH_UP)).error is None
    assert (cluster.releases, (await cluster.read()).deploys.good) == (["b", "b"], "b")


@pytest.mark.slow
async def test_work_over_ssh_follows_etcd_and_not_an_outdated_copy(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.order(OrderKind.DEPLOY, "c", without=("fra",))
    monkeypatch.setattr(deploy_machines, "fetch_cluster_record", AsyncMock(return_value=(await cluster.read()).deploys))
    cluster.hosts["ams"].is_off = True
    async with deploy_machines.connect_machines(
        cluster.cluster_dir, cluster.connect, cluster.news.append, optional=["ams"]
    ) as machines:
        await machines.read_state()
        assert machines.record.good == "c"


@pytest.mark.usefixtures("app_machines")
async def test_an_old_signed_copy_does_not_count_again(cluster: Cluster) -> None:
    old = cluster.hosts["fra"].record
    await cluster.order(OrderKind.DEPLOY, "c")
    cluster.hosts["fra"].record = old
    await cluster.order(OrderKind.CATCH_UP)
    assert (cluster.releases, (await cluster.read()).deploys.good) == (["c", "c"], "c")


@pytest.mark.usefixtures("app_machines")
async def test_an_application_machine_can_t_choose_the_others_release(cluster: Cluster) -> None:
    liar = cluster.hosts["fra"]
    liar.record = json.dumps(json.loads(liar.record) | {"serial": 10**15, "history": ["a"]})
    liar.current = liar.passed = "a"
    await cluster.order(OrderKind.CATCH_UP)
    assert cluster.hosts["ams"].current == "b"
    assert (await cluster.read()).deploys.good == "b"


@pytest.mark.slow
async def test_a_restart_drains_one_machine_at_a_time(cluster: Cluster) -> None:
    outcome = await cluster.order(OrderKind.RESTART, process="web")
    assert cluster.story == "drain ams, restart ams, undrain ams, drain fra, restart fra, undrain fra"
    assert outcome.result.restarted == ("ams", "fra")


@pytest.mark.slow
async def test_a_restarted_worker_is_not_taken_for_the_web_server(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    performed = []
    perform = Runner.perform
    monkeypatch.setattr(
        Runner, "perform", lambda self, step, *rest: performed.append(step) or perform(self, step, *rest)
    )
    await cluster.order(OrderKind.RESTART, process="worker-mail")
    assert performed[-3].units == ("flightmode-app.service", "flightmode-worker-mail.service")
    assert cluster.drained == set()


@pytest.mark.slow
async def test_a_restart_of_everything_takes_one_turn_for_each_machine_and_undrains_before_the_workers_check(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(conducted_cluster, "WITH_ENTRY", f'{WITH_ENTRY}workers = {{ mail = "send" }}')
    cluster = Cluster(monkeypatch, tmp_path)
    await cluster.deploy("a")
    assert (await cluster.order(OrderKind.RESTART, process="all")).result.restarted == ("ams", "fra")
    assert cluster.story == "drain ams, restart ams, undrain ams, drain fra, restart fra, undrain fra"
    cluster.crashing_workers = "a"
    assert (await cluster.order(OrderKind.RESTART, process="all")).error.code == ReleaseUnhealthy.code
    assert cluster.story == "drain ams, restart ams, undrain ams"


async def test_a_superseded_conductor_changes_no_further_machine(cluster: Cluster) -> None:
    async def supersede(changed: Sequence[str], others: Sequence[str]) -> str:
        await cluster.records.update(count_start)
        return ""

    cluster.find_harm = supersede
    with pytest.raises(Superseded):
        await cluster.order(OrderKind.DEPLOY, "c")
    assert (cluster.releases, cluster.drained) == (["c", "b"], set())


@pytest.mark.parametrize("changes", sample_in_core(range(1, 27), 9, 19))
async def test_a_deploy_that_was_rolled_back_over_ssh_is_not_continued(cluster: Cluster, changes: int) -> None:
    cluster.lives = changes
    with suppress(Killed):
        await cluster.order(OrderKind.DEPLOY, "c")
    cluster.lives = -1
    await cluster.deploys().rollback(to="b")
    cluster.events.clear()
    if (await cluster.read()).order is not None:
        assert "taken back" in (await cluster.conduct()).error.message
    assert (cluster.releases, cluster.story) == (["b", "b"], "")


@pytest.mark.slow
@pytest.mark.parametrize("built", ["", "ab"], ids=["new machines", "after a removal of [app]"])
async def test_machines_without_a_record_wait_for_a_deploy_which_migrates(cluster: Cluster, built: str) -> None:
    cluster.hosts = {name: Host(name, cluster, built=set(built)) for name in cluster.hosts}
    assert (await cluster.order(OrderKind.CATCH_UP)).error is None
    assert cluster.releases == ["", ""]
    assert find_catch_up_reason(await cluster.read(), {"ams": "", "fra": ""}) == ""
    assert (await cluster.order(OrderKind.DEPLOY, "b")).result.has_migrated
    assert (await cluster.read()).deploys.history == ("b",)


@pytest.mark.slow
async def test_provision_counts_a_new_machine_that_the_cluster_has_served_first(cluster: Cluster) -> None:
    cluster.hosts["fra"] = Host("fra", cluster)
    await cluster.order(OrderKind.CATCH_UP)
    served = await catch_up_machines(cluster.cluster_dir, report=print, new=["fra"], connect=cluster.connect)
    assert served == ["fra"]


@pytest.mark.slow
async def test_one_blank_machine_erases_no_history(cluster: Cluster) -> None:
    cluster.hosts["ams"] = Host("ams", cluster)
    cluster.hosts["fra"].is_off = True
    await cluster.order(OrderKind.CATCH_UP)
    assert (await cluster.read()).deploys.history == ("a", "b")


@pytest.mark.slow
async def test_a_catch_up_has_the_deploy_s_settings_until_provision_changes_them(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    used = []

    async def note_settings(cluster_dir: ClusterDir, *_: object) -> list[str]:
        used.append((cluster_dir.config.app.static, cluster_dir.config.app.check_path))
        return []

    await cluster.order(OrderKind.DEPLOY, "c", settings={"static": {}, "check_path": "/deployed"})
    monkeypatch.setattr(conductor, "catch_up", note_settings)
    await cluster.order(OrderKind.CATCH_UP)
    provisioned = apply_release_settings(cluster.cluster_dir.config, {"check_path": "/provisioned"})
    cluster.cluster_dir = replace(cluster.cluster_dir, config=provisioned)
    await cluster.order(OrderKind.CATCH_UP)
    assert used == [({}, "/deployed"), ({}, "/provisioned")]


@pytest.mark.slow
async def test_provision_waits_for_a_catch_up_that_has_the_lock(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = cluster.hosts["fra"].run
    holders = []

    async def note_holder(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if "flock 8" in command:
            holders.append(shlex.split(command.splitlines()[-1])[4])
        return await run(command, stdin)

    async def refuse_once(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if "flock 8" in command and holders:
            return RemoteCommandResult(BUSY, f"{holders.pop()}\n", "")
        return await run(command, stdin)

    async def restart() -> None:
        cluster.happened("restart")

    cluster.hosts["fra"].passed = ""
    monkeypatch.setattr(cluster.hosts["fra"], "run", note_holder)
    await cluster.order(OrderKind.CATCH_UP)
    monkeypatch.setattr(cluster.hosts["fra"], "run", refuse_once)
    cluster.events.clear()
    await restart_drained(cluster.cluster_dir, "ams", restart, report=cluster.news.append, connect=cluster.connect)
    assert "fra: waiting for the cluster's catch-up" in cluster.news
    assert cluster.story == "drain ams, restart, undrain ams"


@pytest.fixture
def app_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    choose_record = deploy_machines.choose_record
    monkeypatch.setattr(deploy_machines.DeployMachines, "is_node", lambda *_: False)
    monkeypatch.setattr(deploy_machines, "choose_record", lambda *facts: choose_record(*facts[:-1], nodes=()))


@pytest.mark.slow_but_first
@pytest.mark.usefixtures("app_machines")
@pytest.mark.parametrize(
    "lie",
    [{"history": ["a"]}, {"history": ["x"]}, {"is_unconfirmed": True, "confirmed": "a"}],
    ids=["older", "unknown", "unconfirmed"],
)
async def test_a_failed_deploy_does_not_follow_an_application_machine(cluster: Cluster, lie: dict[str, Any]) -> None:
    liar = cluster.hosts["fra"]
    liar.record = json.dumps(json.loads(liar.record) | {"serial": 10**15} | lie)
    cluster.broken.add("c")
    assert (await cluster.order(OrderKind.DEPLOY, "c")).error.code == ReleaseUnhealthy.code
    assert cluster.hosts["ams"].current == "b"


@pytest.mark.slow
@pytest.mark.usefixtures("app_machines")
async def test_an_application_machine_adds_nothing_to_the_known_releases(cluster: Cluster) -> None:
    before = (await cluster.read()).deploys
    liar = cluster.hosts["fra"]
    lie = {"serial": 10**15, "drains": [{"machine": "ams", "wall_s": 0.0}]}
    liar.record = json.dumps(json.loads(liar.record) | lie)
    assert (await cluster.order(OrderKind.CATCH_UP)).result.restarted == ()
    assert (await cluster.read()).deploys == before


async def test_a_name_never_starts_another_archive_than_the_upload(cluster: Cluster) -> None:
    assert (await cluster.order(OrderKind.DEPLOY, "b")).result.release == "b"
    cluster.hosts["fra"].archive = b"planted"
    cluster.hosts["fra"].built.add("c")
    release = (await cluster.order(OrderKind.DEPLOY, "c")).result.release
    assert release.startswith("c-")
    assert [host.received for host in cluster.hosts.values()] == [ARCHIVE, ARCHIVE]
    assert cluster.releases == [release, release]


async def order_rollback_as_owner(cluster: Cluster, *without: str) -> None:
    order = ReleaseOrder(OrderRequest(f"back{len(without)}", OrderKind.ROLLBACK, without=without), "owner", 0)
    await cluster.records.update(lambda record: open_order(record, order, Orderer.OWNER))


@pytest.mark.parametrize("release", ["b", "c"])
@pytest.mark.parametrize("changes", sample_in_core([1, 3, 5, 8, 12, 16, -1], 8))
async def test_the_owner_s_rollback_gives_up_a_deploy_and_goes_no_further(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, changes: int, release: str
) -> None:
    cluster.lives = changes
    with monkeypatch.context() as patch:
        patch.setattr(session, "end_order", Mock(side_effect=Killed))
        with pytest.raises(Killed):
            await cluster.order(OrderKind.DEPLOY, release)
    cluster.lives = -1
    await order_rollback_as_owner(cluster)
    assert (await cluster.read()).outcomes[-1].error.code == DeployUnfinished.code
    assert (await cluster.conduct()).result.release == "b"
    assert (cluster.releases, cluster.drained, cluster.history) == (["b", "b"], set(), ["a", "b"])


@pytest.mark.slow
@pytest.mark.parametrize("kind", [OrderKind.DEPLOY, OrderKind.RESTART])
@pytest.mark.parametrize("knows_history", [True, False])
async def test_giving_up_an_order_that_has_not_begun_changes_nothing(
    cluster: Cluster, kind: OrderKind, knows_history: bool
) -> None:
    deploys = (await cluster.read()).deploys if knows_history else None
    waiting = ReleaseOrder(OrderRequest("waiting", kind, "c"), "ci", 0)
    await cluster.records.update(lambda _: ReleasesRecord(waiting, deploys))
    await order_rollback_as_owner(cluster)
    assert (await cluster.conduct()).result.release == "b"
    assert cluster.story == ""


@pytest.mark.slow
async def test_a_rollback_that_waits_for_a_machine_gives_way_to_one_without_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.lives = 5
    with pytest.raises(Killed):
        await cluster.order(OrderKind.DEPLOY, "c")
    await order_rollback_as_owner(cluster)
    await order_rollback_as_owner(cluster, "fra")
    monkeypatch.setattr(cluster.hosts["fra"], "run", Mock(side_effect=AssertionError))
    assert "b runs on ams" in (await cluster.conduct()).error.message


async def test_a_machine_that_never_lists_its_build_fails_the_deploy(cluster: Cluster) -> None:
    cluster.after_event = lambda _: cluster.hosts["fra"].built.discard("c")
    cluster.lives = 50
    error = (await cluster.order(OrderKind.DEPLOY, "c")).error
    assert (error.code, cluster.story) == (BuildFailed.code, "build ams, build fra")
    assert "c could not be built on fra" in error.message


@pytest.mark.slow
@pytest.mark.parametrize("answer", ["", "now soon", f"now {'9' * 5000}", "now 1\ndeploys.json {"], ids=range(4))
async def test_a_garbled_inspection_names_its_machine(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, answer: str
) -> None:
    async def garble(command: str, _: bytes | None = None) -> RemoteCommandResult:
        return RemoteCommandResult(0, answer if command.startswith('echo "now') else "", "")

    monkeypatch.setattr(cluster.hosts["fra"], "run", garble)
    assert (await cluster.order(OrderKind.DEPLOY, "c")).error.message.startswith("fra can't be inspected")


@pytest.mark.slow
@pytest.mark.usefixtures("app_machines")
@pytest.mark.parametrize("running", ["a", "b"])
async def test_after_a_failed_deploy_the_cluster_s_release_serves(cluster: Cluster, running: str) -> None:
    claimant = cluster.hosts["fra"]
    claimant.record = json.dumps(json.loads(claimant.record) | {"serial": 10**15, "history": ["a"]})
    claimant.current = claimant.passed = running
    cluster.broken.add("c")
    cluster.lives = 100
    assert (await cluster.order(OrderKind.DEPLOY, "c")).error.code == ReleaseUnhealthy.code
    assert (cluster.releases, cluster.drained) == (["b", "b"], set())


async def roll_back_on_ams_alone(cluster: Cluster) -> None:
    cluster.nodes_answer = False
    with pytest.raises(MachineLeftOut):
        await cluster.deploys("fra").rollback()
    cluster.nodes_answer = True


@pytest.mark.slow
async def test_a_catch_up_that_has_not_seen_a_rollback_does_not_undo_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    monkeypatch.setattr(time, "time", partial(next, itertools.count(time.time() + 60, 60)))
    await roll_back_on_ams_alone(cluster)
    cluster.hosts["ams"].is_off = True
    cluster.hosts["fra"].passed = ""
    cluster.hosts["fra"].now_s = 2_000_000_000
    assert (await cluster.order(OrderKind.CATCH_UP)).result.restarted == ("fra",)
    cluster.hosts["ams"].is_off = False
    await cluster.order(OrderKind.CATCH_UP)
    assert cluster.releases == ["b", "b"]


@pytest.mark.slow
@pytest.mark.usefixtures("app_machines")
async def test_a_machine_s_clock_can_t_make_its_copy_outlast_later_deploys(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "time", partial(next, itertools.count(time.time() + 60, 60)))
    cluster.hosts["ams"].now_s = 99_999_999_999
    await roll_back_on_ams_alone(cluster)
    cluster.hosts["ams"].is_off = True
    await cluster.order(OrderKind.DEPLOY, "c", without=("ams",))
    cluster.hosts["ams"].is_off = False
    await cluster.order(OrderKind.CATCH_UP)
    assert cluster.releases == ["c", "c"]


@pytest.mark.slow
@pytest.mark.usefixtures("app_machines")
async def test_a_catch_up_does_not_undo_a_rollback_from_a_computer_with_an_outdated_key(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    keys = cluster.keys
    cluster.keys = ("a key that has been renewed since",)
    await roll_back_on_ams_alone(cluster)
    cluster.keys = keys
    await cluster.order(OrderKind.CATCH_UP)
    assert cluster.releases == ["b", "c"]
    assert "ams does not run" in find_catch_up_reason(await cluster.read(), {"ams": "b", "fra": "c"})
    await cluster.order(OrderKind.ROLLBACK)
    assert cluster.releases == ["b", "b"]


@pytest.mark.slow
async def test_the_doubt_of_an_older_version_does_not_overrule_etcd(cluster: Cluster) -> None:
    await cluster.order(OrderKind.DEPLOY, "c")
    for host in cluster.hosts.values():
        older = {key: value for key, value in json.loads(host.record).items() if key != "signature"}
        host.record = json.dumps(older | {"serial": older["serial"] + 1, "is_unconfirmed": True, "confirmed": "b"})
    await cluster.order(OrderKind.CATCH_UP)
    assert (cluster.releases, (await cluster.read()).deploys.history) == (["c", "c"], ("a", "b", "c"))


@pytest.mark.slow
async def test_the_cluster_learns_that_its_deploy_was_taken_back_over_ssh(cluster: Cluster) -> None:
    cluster.lives = 4
    with pytest.raises(Killed):
        await cluster.order(OrderKind.DEPLOY, "c")
    await cluster.deploys().rollback()
    await cluster.conduct()
    assert find_rollback_release((await cluster.read()).deploys) == "a"
