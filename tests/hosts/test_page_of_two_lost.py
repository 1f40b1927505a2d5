"""Runs the commands of docs/runbook/etcd-lost-two-members.md on hosts."""

import asyncio
from pathlib import Path

import pytest

from flightmode.demo.load.proxied_workload import ProxiedWorkload
from tests.hosts.machines import NODES, Founder, acknowledged, missing, told, writing
from tests.hosts.running_cluster import running_cluster
from tests.hosts.tutorial import blocks

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PAGE = Path(__file__).parents[2] / "docs" / "runbook" / "etcd-lost-two-members.md"


def typed() -> tuple[str, str]:
    """Return the page's commands for the remaining machine, and its command for each lost one."""
    on_the_last, for_each = blocks(PAGE.read_text())
    assert "systemctl" in on_the_last
    assert for_each.startswith("flightmode ")
    return on_the_last, for_each.strip()


def types(me: Founder, line: str, name: str) -> str:
    """Run the page's command for the node `name`, and return its output as one line."""
    words = [name if word == "NAME" else word for word in line.split()[1:]]
    assert name in words
    return " ".join(me.does(*words).out.split())


async def two_are_lost(me: Founder, lost: str, application: ProxiedWorkload) -> str:
    """Destroy the database node `lost` and the witness, and replace both as the page says."""
    on_the_last, for_each = typed()
    (left,) = (name for name in NODES if name not in (lost, "wit"))
    for name in (lost, "wit"):
        await asyncio.to_thread(me.hosts.machines[name].kill)
    await asyncio.to_thread(me.hosts.ssh, left, on_the_last)
    gap_s = await acknowledged(application, 20, within_s=90)
    assert me.primary == left

    for name in (lost, "wit"):
        await asyncio.to_thread(me.hosts.replace, name)
    await asyncio.to_thread(me.hosts.boot, lost, "wit")
    assert "flightmode node replace wit" in await asyncio.to_thread(types, me, for_each, lost)
    await acknowledged(application, 20)
    assert "the cluster is healthy;" in await asyncio.to_thread(types, me, for_each, "wit")
    await acknowledged(application, 20)
    await asyncio.to_thread(me.until_whole)
    return f"{lost} and wit lost: writes again {gap_s:.1f} s after the page's commands"


async def test_two_machines_are_replaced_after_etcd_has_gone_on_without_them() -> None:
    """The witness is lost first with the primary, then with the standby. No commit is lost."""
    with running_cluster() as me:
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 50)
                first = me.primary
                steps = [await two_are_lost(me, first, application)]
                assert me.primary != first
                steps.append(await two_are_lost(me, first, application))
                end = await told(application)
        print("; ".join((*steps, str(end))))
        assert end.verdict.is_consistent, end.verdict
        assert "nothing to do" in me.does("provision").out
