"""A user's request reaches each node, and the command doesn't wait for an impossible answer."""

from typing import Any

import pytest

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.errors import RequestRefused, RequestUnfinished
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import StatusAnswer, freshness_rank
from flightmode.operations.clients.submit_and_await_request import DecisionReporter, await_all_requests
from flightmode.operations.local.progress_events import News
from flightmode.operations.switchover import refuse_if_leader_silent
from tests.unit.statuses import status_of
from tests.unit.views import NOW_S, member, seen, store, view


def status(node: str, *, leader_silent_s: float, reachable: bool = True) -> dict[str, Any]:
    about = store(seen(member("ams"), leader_silent_s), seen(member("fra")), reachable=reachable)
    told: dict[str, Any] = encode_status(build_cluster_status(view(node, store=about), None, NOW_S))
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
        await await_all_requests(ask(each) for each in ("ams", "par", "fra"))
    assert done == ["fra"]


async def test_nothing_is_raised_when_all_is_done() -> None:
    async def ask() -> None:
        return None

    await await_all_requests(ask() for _ in range(2))


def test_a_switchover_is_refused_while_nobody_could_hand_over() -> None:
    with pytest.raises(RequestRefused, match="ams is silent"):
        refuse_if_leader_silent(status_of(status("wit", leader_silent_s=60)))


def test_a_switchover_is_asked_for_while_the_leader_may_hear_it() -> None:
    refuse_if_leader_silent(status_of(status("wit", leader_silent_s=0)))
    refuse_if_leader_silent(status_of(status("ams", leader_silent_s=60)))
    refuse_if_leader_silent(status_of(status("fra", leader_silent_s=60, reachable=False)))


def test_nodes_that_are_heard_in_turns_say_each_thing_once() -> None:
    said: list[News] = []
    followed = DecisionReporter(said.append)
    for node in ("fra", "wit") * 5:
        followed.report_new_decision(Status(node, rule="waits", why=f"{node} waits"))
    followed.report_new_decision(Status("fra", rule="claims", why="fra claims"))
    assert len(said) == 3


def test_the_last_picture_of_a_leader_that_hangs_is_not_the_best() -> None:
    def answer(node: str, age_s: float) -> StatusAnswer:
        return StatusAnswer(node, status_of({**status(node, leader_silent_s=0), "age_s": age_s}), {})

    witness = answer("wit", 0.1)
    assert min(answer("ams", 2.0), witness, key=freshness_rank).node == "ams"
    assert min(answer("ams", 600.0), witness, key=freshness_rank).node == "wit"
