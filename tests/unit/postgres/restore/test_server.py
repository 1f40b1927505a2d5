"""A restore shares the cluster's disk and must not fill it.  Only one may use a directory."""

import asyncio
import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import NoRoomForCopy, RequestOpen
from flightmode.postgres.restore.server import Scratch
from tests.unit.postgres.sample_node import CONFIG


async def test_a_restore_gives_way_before_the_cluster_has_no_room(tmp_path: Path) -> None:
    ended = list[str]()

    async def fills_the_disk() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("cut off")

    full = Scratch(CONFIG, tmp_path / "restored", least_free=1.1)
    with pytest.raises(NoRoomForCopy, match="the cluster needs the last"):
        await full.with_room(fills_the_disk())
    assert ended == ["cut off"]


async def test_with_room_it_comes_to_its_end(tmp_path: Path) -> None:
    async def work() -> str:
        return "done"

    assert await Scratch(CONFIG, tmp_path / "restored", least_free=0.0).with_room(work()) == "done"


def test_a_second_restore_does_not_take_the_place_of_the_first(tmp_path: Path) -> None:
    config = replace(CONFIG, uid=os.getuid(), gid=os.getgid())
    first, second = (Scratch(config, tmp_path / "restored") for _ in range(2))
    first.claim()
    with pytest.raises(RequestOpen, match="another restore is running"):
        second.claim()
    Scratch(config, tmp_path / "restored.rehearsal").claim()
