"""A worker that must run once never runs twice, and the simulator finds planted bugs."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.model.app.worker_lease import LEASE_S, LeaseMemory, LeaseRow
from flightmode.parts.app.workers.rules import lease
from flightmode.parts.app.workers.rules.lease import record_claim, record_lease_row
from simulator.leases.stories import STORIES, Story, fail_over_and_move, inject_faults, play_story, restore_old_row


@pytest.mark.parametrize("seeds", [6, pytest.param(300, marks=pytest.mark.slow)])
@pytest.mark.parametrize("story", STORIES)
def test_the_worker_runs_once_under_faults(story: Story, seeds: int) -> None:
    assert [found for seed in range(seeds) if (found := play_story(story, seed))] == []


def ignore_the_server(memory: LeaseMemory, row: LeaseRow, now_s: float) -> LeaseMemory:
    if memory.row is not None:
        memory = replace(memory, row=replace(memory.row, server=row.server))
    return record_lease_row(memory, row, now_s)


def keep_the_token(memory: LeaseMemory, row: LeaseRow, now_s: float) -> LeaseMemory:
    if memory.token and row.token == memory.token:
        return record_claim(memory, memory.token, now_s)
    return record_lease_row(memory, row, now_s)


def trust_the_claim(memory: LeaseMemory, token: str, sent_s: float) -> LeaseMemory:
    return replace(record_claim(memory, token, sent_s), permission_ends_s=sent_s + LEASE_S)


@pytest.mark.parametrize(
    ("name", "bug", "story", "said"),
    [
        ("TAKE_OVER_S", LEASE_S + 10, restore_old_row, "at once"),
        ("record_lease_row", ignore_the_server, restore_old_row, "at once"),
        ("record_lease_row", keep_the_token, restore_old_row, "at once"),
        ("record_claim", trust_the_claim, inject_faults, "at once"),
        ("LEASE_S", 12.0, fail_over_and_move, "has restarted"),
        ("may_claim", lambda memory, _: not memory.row.token, fail_over_and_move, "not moved"),
    ],
)
def test_a_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch, name: str, bug: Any, story: Story, said: str) -> None:
    monkeypatch.setattr(lease, name, bug)
    assert any(said in text for seed in range(300) for text in play_story(story, seed))
