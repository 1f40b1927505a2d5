"""Tests the recovery after a node is lost together with the owner's directory that was on it."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import tomlkit

from flightmode.errors import HostUnreachable, NodeUnnamed, RequestWrong
from flightmode.operations.credentials.rebuild_operator_directory import rebuild_cluster_dir
from flightmode.operations.credentials.renew_certificates import renew_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News, Report, ignore_progress
from flightmode.operations.local.unfinished_node_replacements import read_skipped_nodes, require_nothing_pending
from flightmode.operations.nodes.replace import NodeReplacer
from flightmode.operations.nodes.replacement_plan import plan_third_database
from flightmode.pki import check_certificate, extract_public_keys
from flightmode.provision.desired.desired_state import AUTHORITY, ETC
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import Cut, World
from tests.unit.operations.nodes.replace_setup import by, cut_off, exchanging

ETCD_S = f"{ETC}/etcd-tls/ca.crt"


@pytest.fixture
def found(toml: Path, tmp_path: Path) -> Path:
    """The flightmode.toml that `rebuild_cluster_dir` has made on fra."""
    text = f'{toml.read_text()}\n[provision.apps.web]\nhost = "10.0.0.9"\n'
    document: Any = tomlkit.parse(text)
    for each in ("tls", "secrets"):
        document[each] = {"directory": str(toml.parent / "nodes" / "fra" / each)}
    toml.write_text(tomlkit.dumps(document))
    made = rebuild_cluster_dir(load_cluster_dir(toml), "fra", tmp_path / "found").path
    made.write_text(text)
    return made


def lacking(name: str = "ams") -> World:
    """Return a cluster that has lost this machine for good, and in which fra leads."""
    return World(writes="fra", alive={"ams", "fra", "wit", "web"} - {name}, away={name})


async def renews(found: Path, world: World, *without: str, report: Report = ignore_progress) -> None:
    await renew_certificates(load_cluster_dir(found), wait_s=0.5, report=report, without=without, access=world)


def keys_brought(world: World) -> list[str]:
    return [path for files in world.written.values() for path in files if path.endswith(".key")]


def next_step(found: Path) -> str:
    """Return the hint with which commands that change machines refuse to run."""
    with pytest.raises(RequestWrong, match="lost authority is still trusted") as caught:
        require_nothing_pending(load_cluster_dir(found))
    return caught.value.hint_text.removesuffix(f" --config {found}")


async def test_a_renewal_that_misses_a_node_names_the_way_out(found: Path) -> None:
    world = lacking()
    with pytest.raises(RequestWrong, match="ams is silent") as caught:
        await renews(found, world)
    assert caught.value.hint_text == f"flightmode certs renew --without ams --config {found}"
    assert world.written == {}


@pytest.mark.slow
async def test_the_others_trust_both_authorities_and_keep_their_certificates(found: Path, toml: Path) -> None:
    world, news = lacking(), list[News]()
    await renews(found, world, "ams", report=news.append)
    both = extract_public_keys((toml.parent / "ca/ca.crt").read_bytes() + (found.parent / "ca/ca.crt").read_bytes())
    assert [*world.written] == ["wit", "fra", "web"]
    assert {extract_public_keys(files[AUTHORITY]) for files in world.written.values()} == {both}
    assert {extract_public_keys(world.written[name][ETCD_S]) for name in ("wit", "fra")} == {both}
    assert keys_brought(world) == []
    assert check_certificate(found.parent / "operator", "client").name != "fra"
    assert next_step(found) == "flightmode node replace ams"
    (told,) = (each.text for each in news if isinstance(each, Caution))
    assert told.index("node replace ams") < told.index("certs renew")


@pytest.mark.slow
async def test_then_a_new_machine_comes_at_the_same_address(found: Path) -> None:
    world, news = lacking(), list[News]()
    await renews(found, world, "ams")
    world.away.clear()
    await NodeReplacer(found, wait_s=0.5, report=news.append, access=world).reinstall("ams", force=False)
    assert world.told[-1] == "provision ams fra wit web"
    assert next_step(found) == "flightmode certs renew"
    old_disk, told = (each.text for each in news if isinstance(each, Caution))
    assert "secrets renew" in old_disk
    assert "certs renew" in told
    assert "node replace" not in told


@pytest.mark.slow
async def test_or_another_one_and_etcd_gets_no_new_certificate_before_that_has_come(
    found: Path,
) -> None:
    world = lacking()
    await renews(found, world, "ams")
    await exchanging(found, world).replace_node(by("10.0.0.4"))
    assert world.told[-1] == "provision par fra wit web"
    assert keys_brought(world) == []
    assert next_step(found) == "flightmode certs renew"


@pytest.mark.slow
async def test_a_newcomer_that_is_lost_too_makes_room_for_the_next(found: Path) -> None:
    world = lacking()
    await renews(found, world, "ams")
    await cut_off(found, world, "etcd's members change")
    world.away.add("par")
    await exchanging(found, world).replace_node(replace(by("10.0.0.5", out="par"), name="lon"))
    assert [*load_cluster_dir(found).config.nodes] == ["lon", "fra", "wit"]
    assert next_step(found) == "flightmode certs renew"


@pytest.mark.slow_but_first
@pytest.mark.parametrize("lost", ["ams", "wit"])
async def test_only_the_node_that_was_left_out_may_be_replaced(found: Path, lost: str) -> None:
    """The left-out node may be back by then, and would refuse a new node's certificate."""
    await renews(found, lacking(lost), lost)
    (other,) = {"ams", "wit"} - {lost}
    replacing = exchanging(found, World(writes="fra"))
    with pytest.raises(RequestWrong, match=f"{lost} was left out"):
        await replacing.replace_node(by("10.0.0.4", out=other))
    with pytest.raises(RequestWrong, match=f"{lost} was left out"):
        await replacing.reinstall(other, force=True)


@pytest.mark.slow
async def test_a_third_database_may_take_the_place_of_the_lost_witness(found: Path) -> None:
    with pytest.raises(RequestWrong, match="lost authority"):
        plan_third_database(load_cluster_dir(found), "par=10.0.0.4")
    await renews(found, lacking("wit"), "wit")
    assert plan_third_database(load_cluster_dir(found), "par=10.0.0.4").out == "wit"


async def test_no_node_is_replaced_before_all_others_trust_the_new_authority(found: Path) -> None:
    world = lacking()
    world.cut_at("fra hears of it")
    with pytest.raises(Cut):
        await renews(found, world, "ams")
    assert check_certificate(found.parent / "operator", "client").name == "fra"
    with pytest.raises(RequestWrong, match="lost authority"):
        await exchanging(found, world).replace_node(by("10.0.0.4"))
    await renews(found, world, "ams")
    assert read_skipped_nodes(found) == ["ams"]


@pytest.mark.slow
async def test_a_node_that_is_back_has_its_turn_and_is_left_out_no_longer(found: Path) -> None:
    await renews(found, lacking(), "ams")
    world = lacking("wit")
    await renews(found, world, "wit")
    assert AUTHORITY in world.written["ams"]
    assert read_skipped_nodes(found) == ["wit"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("world", "without", "why"),
    [
        (World(), "ams", "ams still responds"),
        (World(alive={"fra", "wit"}), "ams", "ams is still the primary"),
        (World(writes=None, alive={"fra", "wit"}), "ams", "not healthy"),
        (World(writes="fra", alive={"fra"}), "ams", "etcd does not answer"),
    ],
)
async def test_nothing_is_changed_unless_that_node_is_all_that_the_cluster_lacks(
    found: Path, world: World, without: str, why: str
) -> None:
    with pytest.raises(RequestWrong, match=why) as caught:
        await renews(found, world, without)
    assert caught.value.hint_text == f"flightmode status --config {found}"
    assert (world.written, read_skipped_nodes(found)) == ({}, [])


@pytest.mark.slow
async def test_an_application_s_machine_that_is_off_is_found_before_etcd_restarts(
    found: Path,
) -> None:
    """If that machine were skipped, it would refuse the nodes' new certificates."""
    world = lacking()
    world.away.add("web")
    with pytest.raises(HostUnreachable, match="web"):
        await renews(found, world, "ams")
    with pytest.raises(NodeUnnamed):
        await renews(found, world, "ams", "web")
    assert world.written == {}


def test_with_the_first_directory_no_node_is_left_out(toml: Path, capsys: pytest.CaptureFixture[str]) -> None:
    ran = flightmode(capsys, "certs", "renew", "--without", "ams", "--config", toml)
    assert ran.status == 64, ran
    assert "flightmode node replace ams" in ran.err
