"""GET /why has the changes from before the agent's start, does not wait for a stalled disk, and admits gaps."""

import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from flightmode.agent import decision_archive
from flightmode.agent.decision_archive import ARCHIVE, DecisionArchive, list_archive_files
from flightmode.agent.journal_file import JournalRecord
from flightmode.api.routes.status_health_metrics import ClusterStateRoutes
from flightmode.api.state.agent_snapshot import AgentSnapshot, AgentStateMirror
from flightmode.api.state.agent_state_interface import summarize_decision
from flightmode.daemon import archived_decisions
from flightmode.daemon.archived_decisions import ArchivedDecisions
from flightmode.decide.next_decision import decide
from flightmode.errors import AgentUnavailable
from flightmode.model.cluster.action import Promote
from tests.unit.views import view

VIEW = view()


def promotion(at_s: int) -> JournalRecord:
    decision = replace(decide(VIEW), rule=f"promote {at_s}", actions=(Promote(5),))
    return JournalRecord(replace(VIEW, wall_s=at_s), decision, (None,))


def start_api(state_dir: Path, *, remembers_s: int) -> ClusterStateRoutes:
    record = promotion(remembers_s)
    mirror = AgentStateMirror()
    summary = summarize_decision(remembers_s, record.decision)
    mirror.apply_snapshot(AgentSnapshot(record.view, record.decision, 0, (summary,)))
    return ClusterStateRoutes(mirror, Mock(read_archived_decisions=ArchivedDecisions(state_dir).read))


async def ask(routes: ClusterStateRoutes, count: int) -> Any:
    answer = await routes.list_decisions(Mock(query_params={"count": str(count)}))
    return json.loads(bytes(answer.body))


async def ask_times(routes: ClusterStateRoutes, count: int, *, gap: str | None = None) -> list[float]:
    decisions = await ask(routes, count)
    assert {decision.get("incomplete") for decision in decisions} == {gap}
    return [decision["wall_s"] for decision in decisions]


async def test_each_archived_change_comes_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decision_archive, "_FILE_BYTES", 1)
    monkeypatch.setattr(archived_decisions, "_WITHIN_S", 60.0)
    for at_s in range(1, 6):
        DecisionArchive(tmp_path).offer(promotion(at_s))
    routes = start_api(tmp_path, remembers_s=5)
    assert await ask_times(routes, 20) == [1, 2, 3, 4, 5]
    assert await ask_times(routes, 2) == [4, 5]
    damaged = list_archive_files(tmp_path)[2]
    damaged.write_bytes(b"damaged")
    assert await ask_times(routes, 20, gap=f"its file {damaged.name} can't be read") == [1, 2, 4, 5]
    monkeypatch.setattr(archived_decisions, "_MOST", 2)
    assert await ask_times(routes, 2) == [4, 5]
    assert await ask_times(routes, 20, gap="the oldest can only be read on that node") == [4, 5]


async def test_a_stalled_disk_leaves_what_is_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archived_decisions, "_WITHIN_S", 0.01)
    os.mkfifo(tmp_path / ARCHIVE)
    try:
        routes = start_api(tmp_path, remembers_s=5)
        assert await ask_times(routes, 20, gap="its disk has not delivered the archive within 0.01 s") == [5]
        assert await ask_times(routes, 1) == [5]
        with pytest.raises(AgentUnavailable, match="its disk"):
            await ask(replace(routes, agent=AgentStateMirror()), 20)
    finally:
        (tmp_path / ARCHIVE).write_bytes(b"")


async def test_a_line_that_a_power_loss_has_corrupted_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archived_decisions, "_WITHIN_S", 60.0)
    DecisionArchive(tmp_path).offer(promotion(1))
    with (tmp_path / ARCHIVE).open("ab") as archive:
        archive.write(b"\0\0\0\n")
    routes = start_api(tmp_path, remembers_s=5)
    assert await ask_times(routes, 20, gap=f"its file {ARCHIVE} has corrupt lines") == [1, 5]
