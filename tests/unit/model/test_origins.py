"""The rule for creating the proxies' replication origins."""

from dataclasses import replace

import pytest

from flightmode.model.postgres.replication_origins import OriginCapacity, origin_creation_obstacles

FIT = OriginCapacity(places=138, tracks_commits=True, others=0, strangers=())


def test_they_are_created_if_every_node_has_room() -> None:
    assert origin_creation_obstacles({"ams": FIT, "fra": replace(FIT, others=10)}, 15) == ()
    assert origin_creation_obstacles({}, 15) != ()


@pytest.mark.parametrize(
    ("room", "words"),
    [
        (None, "on fra could not be asked"),
        (replace(FIT, places=127), "max_active_replication_origins = 127, and needs 128"),
        (replace(FIT, tracks_commits=False), "track_commit_timestamp = off"),
        (replace(FIT, strangers=("the slot x",)), "the slot x on fra"),
        (replace(FIT, places=200, others=11), "ams runs with"),
    ],
)
def test_one_node_is_enough_to_hold_them_back(room: OriginCapacity | None, words: str) -> None:
    (told,) = origin_creation_obstacles({"ams": FIT, "fra": room}, 18)
    assert words in told
