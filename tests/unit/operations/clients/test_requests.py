"""A user's request reaches each node, and the command doesn't wait for an impossible answer."""

from typing import Any

import pytest

from flightmode.api.routes.status import status_of
from flightmode.errors import RequestRefused, RequestUnfinished
from flightmode.operations.clients.api import Answer
from flightmode.operations.clients.requests import Followed, all_of, freshness
from flightmode.operations.local.progress import News
from flightmode.operations.switchover import refuse_while_silent
from tests.unit.views import NOW_S, member, seen, store, view


def status(node: str, *, leader_silent_s: float, reachable: bool = True) -> dict[str, Any]:
    about = store(seen(member("ams"), leader_silent_s), seen(member("fra")), reachable=reachable)
    told: dict[str, Any] = status_of(view(node, store=about), None, NOW_S).model_dump(mode="json")
    return told


async def test_a_node_that_is_down_keeps_no_other_one_from_what_was_asked_for() -> None:
    done = []

    async def ask(node: str) -> None:
        if node == "ams":
            raise RequestUnfinished("the request to ams was not carried out")
        if node == "par":
            raise RequestRefused("par refuses")
        done.append(node)

    with pytest.raises(RequestUnfinished, match=r"to ams was not(.|\n)*FM505: par refuses"):
        await all_of(ask(each) for each in ("ams", "par", "fra"))
    assert done == ["fra"]


async def test_nothing_is_raised_when_all_is_done() -> None:
    async def ask() -> None:
        return None

    await all_of(ask() for _ in range(2))


def test_a_switchover_is_refused_while_nobody_could_hand_over() -> None:
    with pytest.raises(RequestRefused, match="ams is silent"):
        refuse_while_silent(status("wit", leader_silent_s=60))


def test_a_switchover_is_asked_for_while_the_leader_may_hear_it() -> None:
    refuse_while_silent(status("wit", leader_silent_s=0))
    refuse_while_silent(status("ams", leader_silent_s=60))
    refuse_while_silent(status("fra", leader_silent_s=60, reachable=False))


def test_nodes_that_are_heard_in_turns_say_each_thing_once() -> None:
    said: list[News] = []
    followed = Followed(said.append)
    for node in ("fra", "wit") * 5:
        followed.look({"node": node, "rule": "waits", "why": f"{node} waits"})
    followed.look({"node": "fra", "rule": "claims", "why": "fra claims"})
    assert len(said) == 3


def test_the_last_picture_of_a_leader_that_hangs_is_not_the_best() -> None:
    def answer(node: str, age_s: float) -> Answer:
        return Answer(node, 200, {**status(node, leader_silent_s=0), "age_s": age_s})

    witness = answer("wit", 0.1)
    assert min(answer("ams", 2.0), witness, key=freshness).node == "ams"
    assert min(answer("ams", 600.0), witness, key=freshness).node == "wit"
