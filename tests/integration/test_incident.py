"""The story of a real power loss, told by the nodes that are left."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.load.lost_commit_check import CommitOutcome, longest_write_gap
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from tests.integration.live_cluster import BIN, TIMING, Live, needs_servers
from tests.integration.server_dirs import with_logs
from tests.wait import until

MISSING = NamespaceLab.unavailable_reason()

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    needs_servers,
    pytest.mark.skipif(bool(MISSING), reason=f"network namespaces are needed: {MISSING}"),
]


async def _last(here: Live) -> Any:
    return (await here.done("incident", "--last", "--json")).json


async def _until_recorded_as_served(here: Live) -> None:
    async def months() -> Any:
        return (await here.done("uptime", "--json")).json["months"]

    await until(months, "a record", 120, holds=lambda seen: seen and seen[-1]["up_s"] > 10)


def _is_complete(told: Any) -> bool:
    """Whether the proxy's report of the pause has reached the records."""
    return bool(told["incident"] and told["incident"]["impact"]["held_clients"])


async def test_a_power_loss_is_told_although_the_old_primarys_disk_is_gone(tmp_path: Path) -> None:
    async with (
        with_logs(NamespaceLab((*NODES, APP))) as lab,
        DemoCluster(lab, BIN, timing=TIMING, drills=True) as cluster,
    ):
        here, clock = Live(cluster, lab, cluster.write_operator_toml()), SystemClock()
        await cluster.start()
        await cluster.make_database()
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=4, idle=0, clock=clock) as clients:
            await clients.create_tables()
            clients.start()
            await _until_recorded_as_served(here)
            before = await here.whole()
            old, new, fault_s = before.state.leader, before.standby_name, clock.now_s()
            await lab.power_off(old)
            shutil.rmtree(here.home(old) / "state")
            told = await until(lambda: _last(here), "the story", 120, holds=_is_complete)
            await until(lambda: clients.history[-1].outcome is CommitOutcome.ACKNOWLEDGED, "writes to go on")
            gap = longest_write_gap(clients.history, fault_s=fault_s, until_s=clock.now_s())
            ran = await here.done("incident", "--last", "--report", tmp_path / "night.md")
            uptime = await here.done("uptime")
        draft = (tmp_path / "night.md").read_text()
        print(ran.out, draft, uptime.out, f"the clients saw {gap.length_s:.2f} s", sep="\n")
    incident = told["incident"]
    assert (incident["kind"], incident["planned"], incident["ongoing"]) == ("failover", False, True)
    assert list(told["absent"]) == [old]
    assert incident["impact"]["stopped_s"] == pytest.approx(gap.length_s, abs=1.0, rel=0.3)
    steps = ("last sign of life", f"{new} took over from {old}", "opened to", "served again")
    timeline = draft.partition("## Timeline")[2]
    places = [timeline.index(each) for each in steps]
    assert places == sorted(places)
    assert timeline.count("took over") == 1
    assert "`flightmode drill host`" in draft
    assert f"What only {old} has recorded is unknown" in draft
