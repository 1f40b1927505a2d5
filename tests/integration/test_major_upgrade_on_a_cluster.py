"""A real cluster goes to a new major version of PostgreSQL, while clients write through the proxy.

The first attempt loses the primary's agent while pg_upgrade runs, and the second one succeeds.
"""

import time
from pathlib import Path

import psycopg
import pytest

from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.api_client import wait_until_healthy
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.load.lost_commit_check import CommitOutcome, check_ledger, longest_write_gap
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.postgres.major_upgrade import ENDED, PATH, MajorUpgradeRecord, UpgradePhase
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library
from tests.integration.backups_setup import listed
from tests.integration.end_to_end_setup import PATIENT
from tests.integration.live_cluster import Live, needs_servers
from tests.integration.postgres_server import FLAVOURS, need
from tests.integration.server_dirs import with_logs
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900), needs_servers]

WITHIN_S = 240.0
"""A starved machine needs minutes for pg_upgrade.  The test asserts outcomes and no times."""


async def ask(live: Live, major: int = 18) -> str:
    """Ask for that version as soon as nothing is left of an earlier attempt, and return the upgrade's id."""

    def ready(picture: DemoClusterState) -> bool:
        return picture.is_healthy and not any(stage(picture, name) for name in DATABASES)

    picture = await live.cluster.wait_until(ready, "the cluster to be whole and tidy", WITHIN_S)
    await wait_until_healthy(live.cluster, picture.state.leader)
    wish = {"major": major, "within_s": WITHIN_S}
    answer = await live.asks(picture.state.leader, PATH, method="POST", body=wish)
    assert answer.status == 202, answer.text

    async def outcome() -> dict[str, object]:
        return dict((await live.asks(picture.state.leader, f"/requests/{answer.json['id']}")).json)

    told = await until(outcome, "the leader's answer", holds=lambda seen: not seen["open"])
    assert told["ok"], told
    return str(answer.json["id"])


def stage(picture: DemoClusterState, name: str) -> UpgradeStage | None:
    report = picture.members[name].upgrade if name in picture.members else None
    return None if report is None or report.stage is UpgradeStage.NONE else report.stage


def has_ended(picture: DemoClusterState, name: str) -> bool:
    upgrade = picture.state.upgrade
    return upgrade is not None and upgrade.id == name and upgrade.phase in ENDED


async def ended(live: Live, name: str) -> MajorUpgradeRecord:
    picture = await live.cluster.wait_until(lambda p: has_ended(p, name), "the end", 2 * WITHIN_S)
    assert picture.state.upgrade is not None
    return picture.state.upgrade


async def write_again(clients: ProxiedWorkload) -> None:
    since = len(clients.history)

    async def committed() -> bool:
        return any(each.outcome is CommitOutcome.ACKNOWLEDGED for each in clients.history[since:])

    await until(committed, "a commit")


async def announced_major(cluster: DemoCluster) -> int:
    """The major that the proxy names to a new client."""
    async with await psycopg.AsyncConnection.connect(cluster.proxy_conninfo()) as link:
        return link.info.server_version // 10000


def both_majors(lab: Lab, old: int = 15, new: int = 18) -> Path:
    """Put two versions side by side, and return the programs of the old one."""
    for flavour in (str(old), str(new)):
        (lab.scratch_dir / f"postgresql-{flavour}").symlink_to(bin_dir_with_library(FLAVOURS[flavour].bin_dir).parent)
    return lab.scratch_dir / f"postgresql-{old}" / "bin"


async def kill_the_agent_in_pg_upgrade(live: Live, name: str) -> str:
    """Return the leader's name."""
    cluster, leader = live.cluster, (await live.picture()).state.leader

    def links(picture: DemoClusterState) -> bool:
        return stage(picture, leader) is UpgradeStage.BUILDING or has_ended(picture, name)

    picture = await cluster.wait_until(links, "pg_upgrade to run", WITHIN_S)
    assert not has_ended(picture, name), picture.state.upgrade
    agent = cluster.find_process(leader, "agent")
    agent.kill()
    await agent.wait()
    return leader


async def lose_the_agent_in_pg_upgrade(live: Live) -> None:
    cluster, name = live.cluster, await ask(live)
    leader = await kill_the_agent_in_pg_upgrade(live, name)
    await cluster.start_agent(leader)
    upgrade = await ended(live, name)
    print(f"the first attempt: {upgrade}")
    assert upgrade.phase is UpgradePhase.FAILED
    picture = await live.whole()
    assert picture.state.sync == (leader,)
    assert await announced_major(cluster) == 15


@pytest.mark.parametrize(("old", "new", "fails_first"), [(15, 18, False), (15, 18, True), (18, 19, False)])
async def test_clients_only_wait_and_no_commit_is_lost(old: int, new: int, fails_first: bool) -> None:
    need(str(old))
    need(str(new))
    clock = SystemClock()
    async with (
        with_logs(LoopbackLab((*NODES, APP))) as lab,
        DemoCluster(lab, both_majors(lab, old, new), timing=PATIENT, tls=FLAVOURS[str(old)].tls) as cluster,
    ):
        app = cluster.directory / "app.toml"
        app.write_text(f"{app.read_text()}hold_for_s = {WITHIN_S}\n")
        await cluster.start()
        await cluster.make_database()
        live = Live(cluster, lab, cluster.write_operator_toml())
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=4, clock=clock) as clients:
            await clients.create_tables()
            clients.start()
            await write_again(clients)
            if fails_first:
                await lose_the_agent_in_pg_upgrade(live)
                await write_again(clients)
            before, asked_s = (await live.whole()).state, clock.now_s()
            upgrade = await ended(live, await ask(live, new))
            assert (upgrade.phase, upgrade.why) == (UpgradePhase.DONE, "")
            after = (await live.picture()).state
            assert (after.term, after.mode, after.sync) == (
                before.term,
                CommitMode.SYNC,
                before.sync,
            )
            await write_again(clients)
            gap = longest_write_gap(clients.history, fault_s=asked_s, until_s=clock.now_s())
            print(f"writes stopped for {gap.length_s:.1f} s: {upgrade}")
            noticed = (list(clients.faults), await announced_major(cluster))
            # flightmode.toml still names the old version.  The new standby must have every commit, too.
            await cluster.restart_agent(upgrade.standby)
            await live.whole()
            await live.done("switchover")
            await write_again(clients)
            await live.whole()
            await clients.stop()
            rows, imbalance = await clients.read_ledger_rows(), await clients.read_imbalance()
    verdict = check_ledger(clients.history, rows, imbalance=imbalance)
    assert verdict.is_consistent, verdict
    assert noticed == ([], new)


async def test_the_runbook_restores_on_the_same_machine_if_the_standby_is_lost_too() -> None:
    need("18")
    async with (
        with_logs(LoopbackLab(NODES)) as lab,
        DemoCluster(lab, both_majors(lab), timing=PATIENT, backups=True) as cluster,
    ):
        await cluster.start()
        await cluster.make_database()
        live = Live(cluster, lab, cluster.write_operator_toml())
        state = (await live.whole()).state
        await live.sql(state.leader, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")

        async def is_stored() -> None:
            now_s = time.time()
            await listed(live, lambda found: (found["newest_wall_s"] or 0) > now_s, "the backups")

        await is_stored()
        name, (standby,) = await ask(live), state.sync
        leader = await kill_the_agent_in_pg_upgrade(live, name)
        await lab.power_off(standby)
        await cluster.start_agent(leader)
        await cluster.wait_until(lambda p: "FM615" in str(p.members[leader].problem), "FM615", WITHIN_S)

        home = live.home(leader)
        (home / "failed-upgrade").mkdir()
        for each in ("data", "data.upgrade"):
            (home / each).rename(home / "failed-upgrade" / each)
        ran = await live.types("restore", "--as-database", "--node", leader, within_s=WITHIN_S)
        assert ran.status == 0, ran.out + ran.err
        upgrade = await ended(live, name)
        assert (upgrade.phase, upgrade.may_lack_commits) == (UpgradePhase.FAILED, True)
        await cluster.power_on(standby)
        assert (await live.whole()).state.leader == leader
        assert await live.sql(leader, "SELECT count(*) FROM orders") == [(1000,)]
        await is_stored()
