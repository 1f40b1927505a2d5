"""A deploy's hold always ends, customers wait only briefly for a migration, and the simulator finds planted bugs."""

from typing import Any

import pytest

from flightmode.parts.app.deploy import guarded_migration, rollout
from flightmode.parts.app.deploy.guarded_migration import DeployHold, GuardedMigration
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.deploy.rules.interrupted_migration import MigrationStart
from flightmode.parts.app.deploy.rules.next_step import DeployStep, _next_switch_step
from flightmode.parts.app.migration.events import MigrationEvent
from flightmode.parts.app.migration.rules import locks
from flightmode.parts.app.migration.rules.locks import TransactionState, Verdict, judge_transaction
from flightmode.parts.app.migration.rules.repeat import RepeatRestriction
from flightmode.parts.app.migration.session import MigrationSession
from flightmode.parts.entry.haproxy import request_hold
from flightmode.parts.entry.haproxy.request_hold import choose_kind
from simulator.migrations.stories import (
    STORIES,
    Story,
    deploy_calmly,
    fail_over,
    forge_events,
    kill_conductor,
    lose_machine,
    lose_machine_after_commit,
    lose_machine_between_batches,
    pause_migrating_machine,
    play_story,
)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("seeds", [4, pytest.param(200, marks=pytest.mark.slow)])
@pytest.mark.parametrize("story", STORIES)
def test_no_promise_is_broken(story: Story, seeds: int) -> None:
    assert [found for seed in range(seeds) if (found := play_story(story, seed).broken)] == []


async def do_nothing(*_: object, **__: object) -> None:
    """Stands in for a part of the hold."""


async def extend_the_hold(migration: GuardedMigration, event: MigrationEvent) -> int:
    await migration._hold.begin()
    return event.number


def forget_the_last_machine(waiting: dict[str, str], *rest: Any) -> DeployStep | None:
    return _next_switch_step(waiting, *rest) if len(waiting) > 1 else None


def end_when_overdue(previous: str, action: str) -> str:
    return choose_kind(previous, "end" if action == "overdue" else action)


def ignore_the_budget(state: TransactionState, _: float) -> Verdict:
    return judge_transaction(state, 600)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "story", "said"),
    [
        (DeployHold.begin, "__defaults__", (60.0,), deploy_calmly, "has passed its limit"),
        (guarded_migration, "LEASE_S", 600, lose_machine, "has passed its limit"),
        (GuardedMigration, "_hold_for", extend_the_hold, forge_events, "has passed its limit"),
        (request_hold, "LEASE_S", 50, kill_conductor, "has outlived its conductor"),
        (DeployHold, "end", do_nothing, lose_machine, "has ended, and left"),
        (next_step, "_keep_tasks_from_older_workers", lambda step, *_: step, deploy_calmly, "stay paused"),
        (next_step, "_next_switch_step", forget_the_last_machine, deploy_calmly, "different releases"),
        (DeployHold, "_stop_requests", do_nothing, deploy_calmly, "committed outside a hold"),
        (DeployHold, "_stop_tasks", do_nothing, deploy_calmly, "committed outside a hold"),
        (request_hold, "choose_kind", end_when_overdue, deploy_calmly, "a request on the new schema"),
        (GuardedMigration, "_record_hold", do_nothing, lose_machine_after_commit, "has delayed the switch"),
        (MigrationSession, "_enter_fence", do_nothing, pause_migrating_machine, "committed twice"),
        (RepeatRestriction, "choose_setting", lambda *_: "", fail_over, "committed twice"),
        (MigrationSession, "_check_restriction", do_nothing, fail_over, "committed twice"),
        (
            rollout,
            "choose_migration_start",
            lambda *_, **__: MigrationStart.FREELY,
            lose_machine_between_batches,
            "committed twice",
        ),
        (locks, "GIVE_WAY_S", 1.5, deploy_calmly, "behind a waiting migration"),
        (locks, "judge_transaction", ignore_the_budget, deploy_calmly, "beyond the budget"),
    ],
)
@pytest.mark.slow
def test_a_planted_bug_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, bug: Any, story: Story, said: str
) -> None:
    monkeypatch.setattr(owner, name, bug)
    assert any(said in text for seed in range(100) for text in play_story(story, seed).broken)
