"""Tests how two lost nodes are replaced in turn, and a replacement while a host is unreachable."""

from pathlib import Path

import pytest

from flightmode.config.schema import NodeSettings
from flightmode.errors import HostUnfit, HostUnreachable, RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.operations import runbook_lookup
from flightmode.operations.local.cluster_dir import load_cluster_dir, read_config_text
from flightmode.operations.local.progress_events import Caution
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.nodes.reinstall import begin_reinstall
from flightmode.provision.rollout.node_replacement_order import NodeExchange
from tests.unit.operations.fake_cluster import Cut, World
from tests.unit.operations.nodes.replace_setup import FOLLOW, anew, by, exchanging, numbers
from tests.unit.provision.rollout.etcd_members_setup import Members, three


def one_left(away: set[str]) -> World:
    """Return a cluster whose etcd was forced to run on ams alone.

    It must never lose its quorum.
    """
    world = World(alive={"ams"}, members=Members(three().known[:1]), away=away)

    def look(event: str) -> None:
        assert world.etcd_decides, f"{event}: {world.members.known}"

    world.when = look
    return world


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("first", "second"), [("fra", "wit"), ("wit", "fra")])
@pytest.mark.parametrize("answers", [False, True])
async def test_two_lost_machines_come_back_one_after_the_other(
    toml: Path, first: str, second: str, answers: bool
) -> None:
    """The second machine may be up and empty.

    It is no etcd member, so it is skipped until its turn.
    """
    world = one_left(set() if answers else {second})
    await anew(toml, world, first)
    both = " ".join(name for name in ("ams", "fra", "wit") if name != second)
    assert world.told == [FOLLOW, f"provision {both}"]
    require_nothing_pending(load_cluster_dir(toml))
    world.away.clear()
    await anew(toml, world, second)
    assert world.told[2:] == [FOLLOW, "provision ams fra wit"]
    assert [(each.id, each.learner) for each in world.members.known] == [
        (1, False),
        (100, False),
        (101, False),
    ]
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_a_person_is_told_who_is_still_lost(toml: Path) -> None:
    news: list[object] = []
    world = one_left({"wit"})
    await begin_reinstall(load_cluster_dir(toml), "fra", world, force=False, wait_s=0.5, report=news.append)
    assert isinstance(news[-1], Caution)
    assert f"flightmode node replace wit --config {toml}" in news[-1].text


@pytest.mark.slow
@pytest.mark.parametrize("event", [FOLLOW, "provision ams fra"])
async def test_one_that_was_cut_off_is_finished_while_another_is_lost(toml: Path, event: str) -> None:
    world = one_left({"wit"})
    world.cut_at(event)
    with pytest.raises(Cut):
        await anew(toml, world)
    assert world.etcd_decides
    await exchanging(toml, world).finish_pending()
    assert world.told[-1] == "provision ams fra"
    assert numbers(world) == [1, 100]
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_two_lost_machines_give_way_to_others_one_after_the_other(toml: Path) -> None:
    world = one_left({"fra", "wit"})
    await exchanging(toml, world).replace_node(by("10.0.0.4", out="fra"))
    assert world.told == [FOLLOW, "ams hears of it", "provision ams par"]
    settings = NodeSettings(kind=NodeKind.WITNESS, host="10.0.0.5")
    await exchanging(toml, world).replace_node(NodeExchange("wit", "osl", settings))
    assert world.told[-1] == "provision ams par osl"
    assert {each.peer_urls[0] for each in world.members.known} == {f"https://10.0.0.{n}:2380" for n in (1, 4, 5)}
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.slow
async def test_a_machine_that_does_not_answer_hears_of_the_new_one_later(toml: Path) -> None:
    """The witness is running.  Only its ssh login fails while fra is replaced."""
    world = World(alive={"ams", "wit"}, away={"wit"})
    await anew(toml, world)
    assert world.told == [FOLLOW, "provision ams fra"]
    require_nothing_pending(load_cluster_dir(toml))


@pytest.mark.parametrize(
    ("world", "error", "told"),
    [
        (World(alive={"ams", "fra"}), RequestWrong, "no answer from wit, and etcd can't lose"),
        (World(away={"ams"}), HostUnreachable, "ams"),
        (World(debian={"10.0.0.1": "11"}), HostUnfit, "ams"),
    ],
)
async def test_what_the_others_are_not_ready_for_is_refused_before_etcd_hears_of_it(
    toml: Path, world: World, error: type[Exception], told: str
) -> None:
    with pytest.raises(error, match=told):
        await anew(toml, world, force=True)
    assert (world.told, numbers(world)) == ([], [1, 2, 3])
    require_nothing_pending(load_cluster_dir(toml))


async def test_an_exchange_is_refused_while_a_machine_that_stays_does_not_answer(
    toml: Path,
) -> None:
    world, before = World(away={"wit"}), read_config_text(toml)
    with pytest.raises(HostUnreachable, match="wit"):
        await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (world.told, read_config_text(toml)) == ([], before)


@pytest.mark.parametrize("writes", ["fra", None])
async def test_while_nobody_decides_the_way_out_is_named(toml: Path, writes: str | None) -> None:
    """The last known state may name a lost node as the leader."""
    world = World(writes=writes, alive={"ams"})
    with pytest.raises(RequestWrong, match="fra and wit are silent") as refused:
        await anew(toml, world)
    page = refused.value.hint_text.removeprefix("flightmode explain ")
    assert "ETCD_FORCE_NEW_CLUSTER" in runbook_lookup.read_runbook_page(page)
