"""`Status` reads every release's answer, and refuses an incomplete one."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.api.answer_schemas import describe_answer
from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.errors import RecordUnreadable
from flightmode.model.monitoring.status import OPTIONAL_KEYS, Status
from flightmode.operations.checks import cluster_health
from flightmode.operations.clients.api import NodeResponse, decode_status, fetch_freshest_status
from tests.unit.views import NOW_S, view

ANSWERS = Path(__file__).parents[3] / "contract" / "status_answers"


def released(commit: str) -> Any:
    return json.loads((ANSWERS / f"{commit}.json").read_text())


def test_a_reader_gets_what_the_node_has_built_and_what_the_reference_describes() -> None:
    built = build_cluster_status(view(), None, NOW_S + 600)
    assert built.findings
    sent = json.loads(json.dumps(encode_status(built)))
    assert decode_status(Status, sent) == built
    assert describe_answer(Status).model_validate(sent).model_dump(mode="json") == sent


@pytest.mark.parametrize("commit", ["eba9a44", "67b7881a", "e7cd0cbe"])
def test_the_answer_of_each_release_is_read(commit: str) -> None:
    status = decode_status(Status, released(commit))
    assert (status.writes, [each.heard for each in status.nodes]) == ("ams", [True] * 3)
    assert (status.findings is None, status.green) == (commit == "eba9a44", commit != "eba9a44")


def test_no_key_of_the_first_release_may_be_missing() -> None:
    body = released("eba9a44")
    for table in (body, body["state"], body["nodes"][1]):
        assert not OPTIONAL_KEYS & table.keys()
        for key in list(table):
            value = table.pop(key)
            with pytest.raises(RecordUnreadable, match=key):
                decode_status(Status, body)
            table[key] = value


async def test_an_unreadable_answer_is_passed_over_and_a_newer_one_keeps_its_keys() -> None:
    body = released("e7cd0cbe") | {"new": 1}
    answers = [NodeResponse("fra", 200, {"node": "fra"}), NodeResponse("ams", 200, body)]
    cluster = Mock(get_from_all=AsyncMock(return_value=(answers, {})))
    assert (await fetch_freshest_status(cluster)).body == body
    answers.pop()
    with pytest.raises(RecordUnreadable, match="from fra lacks"):
        await fetch_freshest_status(cluster)


async def test_an_unreadable_answer_is_not_taken_for_a_cluster_that_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_health, "fetch_status", AsyncMock(side_effect=RecordUnreadable("it lacks writes")))
    with pytest.raises(RecordUnreadable):
        await cluster_health.poll_for_primary(Mock(), 0.0)
