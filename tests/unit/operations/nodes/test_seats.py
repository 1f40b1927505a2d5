"""A replacement keeps etcd's guard on the old machine out of its way."""

from pathlib import Path

import pytest

from tests.unit.operations.fake_cluster import World
from tests.unit.operations.nodes.replace_setup import FOLLOW, by, exchanging


async def test_the_outgoing_machine_loses_its_seat_before_its_member(toml: Path) -> None:
    world, seats = World(), set[int | None]()
    world.when = lambda _: seats.add(world.members.seats["ams"] if world.members.known[0].name != "ams" else None)
    await exchanging(toml, world).replace_node(by("10.0.0.4"))
    assert (seats, world.members.seats) == ({None}, {"ams": None, "par": 100})


@pytest.mark.slow
async def test_a_member_that_joined_before_its_data_was_cleared_gets_no_vote(toml: Path) -> None:
    world = World()
    world.when = lambda event: world.started("fra", 100) if event == FOLLOW else None
    await exchanging(toml, world).reinstall("fra", force=True)
    assert ([each.id for each in world.members.known], world.members.seats) == ([1, 3, 101], {"fra": 101})
