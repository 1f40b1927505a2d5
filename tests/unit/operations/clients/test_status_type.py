"""`Status` reads every supported release's answer, and refuses an incomplete one."""

import json
from collections.abc import Iterator
from contextlib import AsyncExitStack, nullcontext
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, get_args, get_type_hints
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.api.answer_schemas import describe_answer
from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.errors import ClusterTooOld, RecordUnreadable
from flightmode.model.monitoring.finding import Finding
from flightmode.model.monitoring.status import OPTIONAL_KEYS, Status
from flightmode.operations.backups import choose_restore_node
from flightmode.operations.checks import cluster_health
from flightmode.operations.clients.api import NodeResponse, decode_status, fetch_freshest_status
from tests.unit.views import NOW_S, view

ANSWERS = Path(__file__).parents[3] / "contract" / "status_answers"


def released(commit: str) -> Any:
    return json.loads((ANSWERS / f"{commit}.json").read_text()) | {"version": "0.3.0"}


def test_a_reader_gets_what_the_node_has_built_and_what_the_reference_describes() -> None:
    built = build_cluster_status(view(), None, NOW_S + 600)
    assert built.findings
    sent = json.loads(json.dumps(encode_status(built)))
    assert decode_status(Status, sent) == built
    assert describe_answer(Status).model_validate(sent).model_dump(mode="json") == sent


def test_the_answer_of_the_oldest_supported_release_is_read() -> None:
    status = decode_status(Status, released("efdf1e11"))
    assert (status.writes, [each.heard for each in status.nodes]) == ("ams", [True] * 3)
    assert (status.findings, status.customers, status.green) == ((), "served", True)


def test_no_key_of_that_release_may_be_missing() -> None:
    body = released("efdf1e11")
    for table in (body, body["state"], body["nodes"][1]):
        assert not OPTIONAL_KEYS & table.keys()
        for key in list(table):
            value = table.pop(key)
            with pytest.raises(RecordUnreadable, match=key):
                decode_status(Status, body)
            table[key] = value


async def test_an_unreadable_answer_is_passed_over_and_a_newer_one_keeps_its_keys() -> None:
    body = released("efdf1e11") | {"new": 1}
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


async def test_a_release_before_the_oldest_is_named_and_is_not_taken_for_a_cluster_that_is_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    body = released("efdf1e11") | {"version": "0.1.0"}
    del body["customers"]
    cluster = Mock(get_from_all=AsyncMock(return_value=([NodeResponse("ams", 200, body)], {})))
    with pytest.raises(ClusterTooOld, match=r"ams runs Flightmode 0\.1\.0") as refusal:
        await fetch_freshest_status(cluster)
    monkeypatch.setattr(cluster_health, "fetch_status", AsyncMock(side_effect=refusal.value))
    with pytest.raises(ClusterTooOld):
        await cluster_health.poll_for_primary(Mock(), 0.0)
    monkeypatch.setattr(choose_restore_node, "operator_client", Mock(return_value=nullcontext(cluster)))
    survey = await choose_restore_node.survey_nodes(Mock(config=Mock(nodes={})), None, "", AsyncExitStack())
    assert survey.status is None, "a restore needs only SSH, so it is not refused"


RELEASED_KEYS = """
admits_clients age_s asked_by disk_free domains expires_wall_s fence_level following handover_to heard host id
in_dns is_awaited job just_failed kind known lag_bytes leader local_files machines maintenance major mode name node
nodes older_logs path paused_by paused_until_wall_s pending_restart planned_wait position previous problem reads
reason requests role route rule run runs_once says silent_s since_wall_s size_bytes state store_age_s
store_reachable streaming sync system_identifier term timeline upgrade version wait_in_solo wall_s warnings why
witness workers writes
app cause certificate_ends_wall_s customers entry findings green has_room_for_copy headline kept_ahead major_upgrade
old_data only_here overload round_trips_ms witness_wal
"""
"""The keys that 0.3.0 sends.  Never add one."""


def list_keys(kind: object) -> Iterator[str]:
    if is_dataclass(kind) and kind is not Finding:
        for field in fields(kind):
            yield field.name
            yield from list_keys(get_type_hints(kind)[field.name])
    for argument in get_args(kind):
        yield from list_keys(argument)


def test_a_new_key_is_optional_because_upgrade_reads_the_status_of_older_nodes() -> None:
    assert set(list_keys(Status)) - OPTIONAL_KEYS == set(RELEASED_KEYS.split())
