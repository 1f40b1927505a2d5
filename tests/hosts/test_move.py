"""A cluster under load gets a third database node, and then moves to other machines."""

import asyncio
import signal

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.config.text.edit import replace_node
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.model.cluster.member import NodeKind
from tests.hosts.machines import FLIGHTMODE, Founder, acknowledged, missing, told, writing
from tests.hosts.running_cluster import running_cluster
from tests.wait import until

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

ELSEWHERE = ("ber", "osl", "vie", "rom")
_LEFT = (
    "systemctl list-units --no-legend --state=active,activating,failed 'flightmode*.service'; "
    "ls -d /etc/flightmode /opt/flightmode 2>/dev/null || true"
)
"""Lists Flightmode's units and directories on a host."""


def nodes(me: Founder) -> dict[str, dict[str, object]]:
    status = me.status()
    assert status is not None
    return {each["name"]: each for each in status["nodes"]}


async def a_third_copy(me: Founder, application: ProxiedWorkload) -> None:
    """A third database node replaces the witness."""
    address = me.hosts.machines["ber"].address
    added = await asyncio.to_thread(me.does, "node", "add", f"ber={address}")
    assert "the cluster is healthy" in added.out
    now = nodes(me)
    assert {name: each["kind"] for name, each in now.items()} == dict.fromkeys(("ams", "fra", "ber"), "database")
    assert sum(bool(each["streaming"]) for each in now.values()) == 2
    assert me.hosts.ssh("wit", _LEFT) == ""
    assert not (me.home / "nodes" / "wit").exists()
    await acknowledged(application, 20)


def elsewhere(me: Founder) -> str:
    """Return the text of flightmode.toml with the nodes that the cluster moves to."""
    text = me.toml.read_text()
    for out, name, kind in (
        ("ams", "osl", NodeKind.DATABASE),
        ("fra", "vie", NodeKind.WITNESS),
    ):
        settings = NodeSettings(kind=kind, host=me.hosts.machines[name].address)
        text = replace_node(text, out, name, settings)
    return text


async def cut_off_in_the_middle(me: Founder, application: ProxiedWorkload, to: str) -> None:
    """Ctrl-C interrupts the first replacement, and `provision` then refuses to run."""
    argv = [*FLIGHTMODE, "move", "--to", to, "--config", str(me.toml)]
    process = await asyncio.create_subprocess_exec(*argv, env=me.environment, cwd="/")
    await until(
        lambda: any((me.home / "leaving").glob("*.toml")) or process.returncode is not None,
        "the first exchange begins",
        120,
    )
    assert process.returncode is None, "it ended before it had begun"
    process.send_signal(signal.SIGINT)
    await asyncio.wait_for(process.wait(), 60)
    refused = await asyncio.to_thread(me.types, "provision", "--config", str(me.toml))
    assert refused.status == 64, refused.out
    assert "flightmode node finish" in refused.out
    await acknowledged(application, 20)


async def the_incoming_node_is_lost(me: Founder, application: ProxiedWorkload) -> None:
    """The new machine dies before it has joined, and another one replaces it."""
    await asyncio.to_thread(me.hosts.machines["osl"].kill)
    stuck = await asyncio.to_thread(me.types, "node", "finish", "--config", str(me.toml))
    assert stuck.status == 69, stuck.out
    assert "node replace osl --by NEW=HOST" in " ".join(stuck.out.split())
    by = f"rom={me.hosts.machines['rom'].address}"
    replaced = await asyncio.to_thread(me.does, "node", "replace", "osl", "--by", by)
    assert "the cluster is healthy" in replaced.out
    assert not (me.home / "nodes" / "osl").exists()
    await acknowledged(application, 20)


async def test_a_cluster_moves_while_its_clients_stay() -> None:
    with running_cluster(more=ELSEWHERE) as me:
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 50)
                await a_third_copy(me, application)
                to = me.home / "elsewhere.toml"
                to.write_text(elsewhere(me))
                await cut_off_in_the_middle(me, application, str(to))
                await the_incoming_node_is_lost(me, application)
                rom = NodeSettings(host=me.hosts.machines["rom"].address)
                to.write_text(replace_node(to.read_text(), "osl", "rom", rom))
                moved = await asyncio.to_thread(me.does, "move", "--to", str(to), within_s=900.0)
                assert "the cluster is healthy" in moved.out
                await acknowledged(application, 50)
                end = await told(application)
        print(f"{end}; the rest took {moved.took_s:.0f} s")
        end.has_only_allowed_errors()
        assert {name: each["kind"] for name, each in nodes(me).items()} == {
            "ber": "database",
            "rom": "database",
            "vie": "witness",
        }
        for name in ("ams", "fra", "wit"):
            assert me.hosts.ssh(name, _LEFT) == ""
        assert me.toml.read_text() == to.read_text()
        assert "nothing to do" in me.does("provision").out
