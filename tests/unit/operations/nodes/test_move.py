"""Tests how a cluster moves to the machines that another flightmode.toml lists."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.config.text.edit import replace_node
from flightmode.errors import ConfigInvalid, HostUnfit, RequestRefused, RequestWrong, StepFailed
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir, read_config_text
from flightmode.operations.local.unfinished_node_replacements import record_left_secrets
from flightmode.pki import CertificateAuthority
from flightmode.pki.private_files import replace_file_text
from tests.unit.operations.fake_cluster import Cut, World
from tests.unit.operations.nodes.move_setup import move


def elsewhere(text: str) -> str:
    text = replace_node(text, "fra", "vie", NodeSettings(host="10.9.0.2"))
    witness = NodeSettings(kind=NodeKind.WITNESS, host="10.9.0.3")
    return replace_node(text, "wit", "ber", witness)


class WorldWithOnlyCopy(World):
    async def fetch_status(self, here: ClusterDir) -> Status:
        status = await super().fetch_status(here)
        nodes = (replace(x, kept_ahead=("data.old-1-ahead",)) if x.name == "fra" else x for x in status.nodes)
        return replace(status, nodes=tuple(nodes))


@pytest.mark.slow
async def test_the_option_that_a_refusal_names_lets_the_move_go_on(toml: Path) -> None:
    text, world = elsewhere(read_config_text(toml)), WorldWithOnlyCopy()
    with pytest.raises(RequestRefused, match="add --drop-commits"):
        await move(toml, text, world)
    assert "fra" in load_cluster_dir(toml).config.nodes
    await move(toml, text, world, drops=True)
    assert read_config_text(toml) == text


@pytest.mark.slow
async def test_it_ends_with_the_text_that_was_read_at_first(toml: Path) -> None:
    """The file of --to may be changed, or gone, an hour later."""
    text, world = elsewhere(read_config_text(toml)), World()
    await move(toml, text, world)
    assert read_config_text(toml) == text
    brought = [each for each in world.told if each.startswith("provision ")]
    assert [set(each.split()[1:]) for each in brought] == [
        {"ams", "fra", "vie"},
        {"ams", "vie", "ber"},
        {"ams", "vie", "ber"},
    ]


async def test_no_node_is_removed_before_the_release_for_its_successor_is_ready(toml: Path) -> None:
    before, world = read_config_text(toml), World(build_fails=True)
    with pytest.raises(StepFailed, match="could not compile"):
        await move(toml, elsewhere(before), world)
    assert world.told == []
    assert read_config_text(toml) == before


async def test_no_node_is_removed_while_its_successor_cannot_reach_the_others(toml: Path) -> None:
    before = read_config_text(toml)
    world = World(port_check="new\nsees\nready\ntried 10.0.0.1/tcp/2380 silent\nend\n")
    with pytest.raises(HostUnfit, match=r"vie .* can't reach ams .* on 2380/tcp"):
        await move(toml, elsewhere(before), world)
    assert world.told == []
    assert read_config_text(toml) == before


async def test_no_node_is_removed_while_the_application_cannot_reach_its_successor(
    toml: Path,
) -> None:
    replace_file_text(toml, before := f'{read_config_text(toml)}\n[provision.apps.web]\nhost = "10.0.0.9"\n')
    CertificateAuthority.load(toml.parent / "ca").issue_client("web").save(toml.parent / "apps/web/tls", "client")
    world = World(port_check="new\nsees\nready\ntried 10.9.0.2/tcp/5432 silent\nend\n")
    with pytest.raises(HostUnfit, match=r"web .* can't reach vie .* on 5432/tcp"):
        await move(toml, elsewhere(before), world)
    assert world.told == []


async def test_the_name_of_an_old_disk_is_refused_before_the_first_replacement(toml: Path) -> None:
    before, world = read_config_text(toml), World()
    record_left_secrets(toml, "ber")
    with pytest.raises(RequestWrong, match="the old disk of ber"):
        await move(toml, elsewhere(before), world)
    assert (world.told, read_config_text(toml)) == ([], before)


@pytest.mark.slow
async def test_a_move_that_was_cut_off_goes_on(toml: Path) -> None:
    text, world = elsewhere(read_config_text(toml)), World()
    world.cut_at("wit is taken off")
    with pytest.raises(Cut):
        await move(toml, text, world)
    await move(toml, text, world)
    assert read_config_text(toml) == text


async def test_a_text_that_is_wrong_or_another_clusters_changes_nothing(toml: Path) -> None:
    before, world = read_config_text(toml), World()
    other = elsewhere(before).replace('name = "main"', 'name = "other"')
    for text, error in (("[nodes", ConfigInvalid), (other, RequestWrong)):
        with pytest.raises(error):
            await move(toml, text, world)
    assert (world.told, read_config_text(toml)) == ([], before)


@pytest.mark.parametrize(
    ("address", "more"),
    [("10.9.0.3", ""), ("10.0.0.9", '\n[provision.apps.web]\nhost = "10.0.0.9"\n')],
)
async def test_what_only_a_later_step_would_refuse_changes_nothing(address: str, more: str, toml: Path) -> None:
    before, world = read_config_text(toml), World(debian={address: "9"})
    with pytest.raises(HostUnfit, match="runs debian 9"):
        await move(toml, elsewhere(before) + more, world)
    assert (world.told, read_config_text(toml), [*toml.parent.glob(".move-*")]) == ([], before, [])
