"""A database machine with another C library joins only if no index depends on it, or with --reindex-later."""

from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.errors import HostUnfit
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import Caution, News, ignore_progress
from flightmode.operations.nodes.move_cluster import move_cluster
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from tests.unit.operations.fake_cluster import World
from tests.unit.operations.nodes.replace_setup import anew, by, exchanging

NEWER = {"10.0.0.4": "13"}
REFUSAL = r"(?s)glibc 2\.41.* glibc 2\.36.*emails \(shop\).*REINDEX DATABASE.*--reindex-later"


@pytest.mark.slow_but_first
@pytest.mark.parametrize("out", ["ams", "fra", "wit"])
async def test_a_machine_with_other_collations_is_refused_before_any_change(toml: Path, out: str) -> None:
    world = World(debian=NEWER, dependent_indexes=["emails"])
    before = read_config_text(toml)
    with pytest.raises(HostUnfit, match=REFUSAL):
        await exchanging(toml, world).replace_node(by("10.0.0.4", out))
    assert (read_config_text(toml), world.told) == (before, [])


async def test_a_reinstalled_machine_with_other_collations_is_refused(toml: Path) -> None:
    address = load_cluster_dir(toml).host_of("fra")
    world = World(alive={"ams", "wit"}, debian={address: "13"}, dependent_indexes=["emails"])
    with pytest.raises(HostUnfit, match=REFUSAL):
        await anew(toml, world)
    assert world.told == []


@pytest.mark.slow
async def test_a_move_is_refused_before_its_first_replacement(toml: Path) -> None:
    world = World(debian=NEWER, dependent_indexes=["emails"])
    cluster_dir = load_cluster_dir(toml)
    target = read_config_text(toml).replace("nodes.ams", "nodes.par").replace("nodes.fra", "nodes.osl")
    target = target.replace(cluster_dir.host_of("ams"), "10.0.0.5").replace(cluster_dir.host_of("fra"), "10.0.0.4")
    with pytest.raises(HostUnfit, match=REFUSAL):
        await move_cluster(cluster_dir, target, "new", world, wait_s=0.5, report=ignore_progress, drop_commits=False)
    assert world.told == []


async def test_unknown_indexes_refuse_it_too(toml: Path) -> None:
    with pytest.raises(HostUnfit, match="it is unknown which indexes"):
        await exchanging(toml, World(debian=NEWER, dependent_indexes=None)).replace_node(by("10.0.0.4"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "indexes", "kind", "reindex_later"),
    [
        ("12", ["emails"], NodeKind.DATABASE, False),
        ("13", [], NodeKind.DATABASE, False),
        ("13", ["emails"], NodeKind.WITNESS, False),
        ("13", ["emails"], NodeKind.DATABASE, True),
    ],
)
async def test_a_harmless_or_accepted_machine_joins(
    toml: Path, version: str, indexes: list[str], kind: NodeKind, reindex_later: bool
) -> None:
    world = World(debian={"10.0.0.4": version}, dependent_indexes=indexes)
    news = list[News]()
    replacer = NodeReplacer(toml, wait_s=0.5, report=news.append, access=world, reindex_later=reindex_later)
    await replacer.replace_node(NodeExchange("wit", "par", NodeSettings(kind=kind, host="10.0.0.4")))
    assert "par" in load_cluster_dir(toml).config.nodes
    assert any(isinstance(item, Caution) and "emails" in item.text for item in news) == reindex_later
