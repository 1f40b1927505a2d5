"""A second `init` can't take over a cluster, and an owner who lost the directory can regain it."""

import asyncio
import base64
import shutil
import subprocess
from dataclasses import replace
from typing import Any

import pytest

from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.pki import extract_public_keys
from tests.hosts.machines import APP, NODES, Founder, acknowledged, missing, told, writing
from tests.hosts.running_cluster import running_cluster
from tests.unit.statuses import status_of

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PAUSE_S = 5.0
AUTHORITY = "/etc/flightmode/tls/ca.crt"


def trusted(me: Founder, name: str) -> frozenset[bytes]:
    """Return the public keys of the certificate authorities that the machine trusts."""
    return extract_public_keys(me.hosts.ssh(name, f"cat {AUTHORITY}").encode())


async def trusted_by_each(me: Founder) -> dict[str, frozenset[bytes]]:
    """Run `trusted` for each machine, in a thread so that the application's clients don't pause."""
    return {name: await asyncio.to_thread(trusted, me, name) for name in (*NODES, APP)}


async def another_laptop_takes_nothing(me: Founder, application: ProxiedWorkload) -> None:
    other = replace(me, home=me.hosts.scratch_dir / "another")
    before = await trusted_by_each(me)
    await asyncio.to_thread(other.begins)
    ran = await asyncio.to_thread(other.types, "provision", "--config", str(other.toml))
    assert ran.status == 78
    for name in (*NODES, APP):
        assert f"{name} trusts a different certificate authority" in ran.out
    assert await trusted_by_each(me) == before
    await acknowledged(application, 20)


def regains(me: Founder, node: str) -> None:
    """Delete the cluster directory, and rebuild it with `flightmode regain` on that node."""
    shutil.rmtree(me.home)
    made = me.hosts.ssh(node, "cd && flightmode regain cluster >&2 && tar -c cluster | base64")
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", me.home.parent], input=base64.b64decode(made), check=True)


async def who_lost_the_directory_comes_back_in(me: Founder, application: ProxiedWorkload) -> None:
    """Follow docs/how-to/lost-directory.md."""
    first = await asyncio.to_thread(lambda: me.primary)
    lost = await asyncio.to_thread(trusted, me, "ams")
    await asyncio.to_thread(regains, me, "ams")
    refused = await asyncio.to_thread(me.types, "provision", "--config", str(me.toml))
    assert "certs renew" in refused.out
    await asyncio.to_thread(me.does, "certs", "renew")
    now = set((await trusted_by_each(me)).values())
    assert len(now) == 1
    assert not now.pop() & lost
    assert await asyncio.to_thread(lambda: me.primary) == first
    again = await asyncio.to_thread(me.does, "provision")
    assert "nothing to do" in again.out
    await acknowledged(application, 20)


async def test_a_cluster_belongs_to_its_owner() -> None:
    with running_cluster() as me:
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 50)
                await another_laptop_takes_nothing(me, application)
                await who_lost_the_directory_comes_back_in(me, application)
                found = await told(application)
        print(found)
        found.undisturbed(PAUSE_S)


@pytest.mark.parametrize(("lost", "comes"), [("ams", "ams"), ("wit", "par")])
async def test_the_directory_is_lost_with_a_node(lost: str, comes: str) -> None:
    """Follows docs/how-to/lost-directory.md: the primary's machine is reinstalled at its address,
    and another machine replaces the witness."""
    with running_cluster(more=() if comes == lost else (comes,)) as me:
        before = trusted(me, "fra")
        with me.tunnel() as conninfo:
            async with writing(conninfo, writers=2) as application:
                await acknowledged(application, 50)
                await asyncio.to_thread(me.hosts.machines[lost].kill)
                await asyncio.to_thread(until_lost, me, lost)
                await asyncio.to_thread(regains, me, "fra")
                refused = await asyncio.to_thread(me.types, "certs", "renew", "--config", str(me.toml))
                assert f"flightmode certs renew --without {lost}" in refused.out
                assert trusted(me, "fra") == before
                await asyncio.to_thread(me.does, "certs", "renew", "--without", lost)
                assert trusted(me, "fra") > before
                await acknowledged(application, 20)
                replaced = await asyncio.to_thread(replaces, me, lost, comes)
                assert "flightmode certs renew" in replaced
                await acknowledged(application, 20)
                await asyncio.to_thread(me.does, "certs", "renew")
                await acknowledged(application, 20)
                found = await told(application)
        print(found)
        found.has_only_allowed_errors()
        me.until_whole()
        (now,) = {trusted(me, name) for name in {*NODES, APP} - {lost} | {comes}}
        assert not now & before
        assert "nothing to do" in me.does("config", "apply", "--plan").out


def until_lost(me: Founder, name: str) -> None:
    """Wait until the node is silent, and the rest of the cluster is healthy without it."""

    def is_so(status: dict[str, Any]) -> bool:
        heard = {node["name"] for node in status["nodes"] if node["heard"]}
        return name not in heard and not list_health_problems(status_of(status), [name])

    me.until(is_so, f"the others to go on without {name}", 60.0)


def replaces(me: Founder, lost: str, comes: str) -> str:
    """Replace the lost node, and return the output of `node replace`."""
    if comes != lost:
        by = f"{comes}={me.hosts.machines[comes].address}"
        return me.does("node", "replace", lost, "--by", by).out
    me.hosts.replace(lost)
    me.hosts.boot(lost)
    return me.does("node", "replace", lost).out


async def test_a_node_that_was_left_out_comes_back_after_all() -> None:
    """The node trusts only the lost CA, and the operator's certificate is from the new CA."""
    with running_cluster() as me:
        before = trusted(me, "ams")
        with me.tunnel() as conninfo:
            async with writing(conninfo, writers=2) as application:
                await acknowledged(application, 50)
                await asyncio.to_thread(me.hosts.machines["fra"].kill)
                await asyncio.to_thread(until_lost, me, "fra")
                await asyncio.to_thread(regains, me, "ams")
                await asyncio.to_thread(me.does, "certs", "renew", "--without", "fra")
                await asyncio.to_thread(me.hosts.boot, "fra")
                await asyncio.to_thread(me.until_whole)
                await asyncio.to_thread(me.does, "certs", "renew")
                await acknowledged(application, 20)
                found = await told(application)
        print(found)
        found.has_only_allowed_errors()
        (now,) = {trusted(me, name) for name in (*NODES, APP)}
        assert not now & before
