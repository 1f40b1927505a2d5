"""`Status` is in step with the API, reads every release's answer, and refuses an incomplete one."""

import json
from dataclasses import fields, is_dataclass
from pathlib import Path
from types import UnionType
from typing import Any, get_args, get_origin
from unittest.mock import AsyncMock, Mock

import pytest
from pydantic import BaseModel

from flightmode.api.routes.build_status_response import ClusterStatus
from flightmode.errors import RecordUnreadable
from flightmode.model.monitoring.finding import PUBLIC_KEYS, Finding
from flightmode.model.monitoring.status import OPTIONAL_KEYS, Status
from flightmode.operations.checks import cluster_health
from flightmode.operations.clients.api import NodeResponse, decode_status, fetch_freshest_status

ANSWERS = Path(__file__).parents[3] / "contract" / "status_answers"


def released(commit: str) -> Any:
    return json.loads((ANSWERS / f"{commit}.json").read_text())


def shape(kind: Any) -> object:
    """The keys and the types of the JSON, without the names of the classes."""
    if kind is Finding:
        # Its other fields stay in the process that judges.
        return {each.name: shape(each.type) for each in fields(kind) if each.name in {*PUBLIC_KEYS} - {"blinds"}}
    if is_dataclass(kind):
        return {each.name: shape(each.type) for each in fields(kind)}
    if get_origin(kind) is None:
        is_model = isinstance(kind, type) and issubclass(kind, BaseModel)
        return {name: shape(each.annotation) for name, each in kind.model_fields.items()} if is_model else kind
    return (get_origin(kind) if get_origin(kind) in (tuple, dict) else UnionType, *map(shape, get_args(kind)))


def test_it_has_the_keys_and_types_that_the_api_sends() -> None:
    read, sent = shape(Status), shape(ClusterStatus)
    assert isinstance(read, dict)
    # Only an older node has none of these.
    for key in ("customers", "findings"):
        _, read[key], _ = read[key]
    assert read == sent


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
