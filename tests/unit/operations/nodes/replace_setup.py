"""The setup that `test_replace.py` shares with other tests."""

from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.local.unfinished_node_replacements import replace_record_path
from flightmode.operations.nodes.reinstall import begin_reinstall
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from tests.unit.operations.fake_cluster import Cut, World

FOLLOW = "etcd's members change"


def by(host: str, out: str = "ams") -> NodeExchange:
    return NodeExchange(out, "par", NodeSettings(host=host))


def exchanging(toml: Path, world: World) -> NodeReplacer:
    return NodeReplacer(toml, wait_s=0.5, report=ignore_progress, access=world)


async def cut_off(toml: Path, world: World, event: str) -> None:
    world.cut_at(event)
    with pytest.raises(Cut):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert replace_record_path(toml, "ams").exists()
    world.told.clear()


async def anew(toml: Path, world: World, name: str = "fra", *, force: bool = False) -> None:
    await begin_reinstall(load_cluster_dir(toml), name, world, force=force, wait_s=0.5, report=ignore_progress)


def numbers(world: World) -> list[int]:
    return [each.id for each in world.members.known]
