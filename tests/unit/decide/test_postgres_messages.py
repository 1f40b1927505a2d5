"""When PostgreSQL does not serve, its own error message appears in the status."""

from dataclasses import replace

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import Publish
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import JobKind, JobResult
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.provision.rollout.postgres_restart_order import list_setting_errors
from tests.unit.decide.views import CRASHED, FRA, IDLE, NOW_S, PRIMARY, memory, view
from tests.unit.statuses import status_of

WORDS = 'could not access file "pg_cron": No such file or directory'


def published(decision: Decision) -> tuple[str, ...]:
    (told,) = (each for each in decision.actions if isinstance(each, Publish))
    return told.member.warnings


def test_a_start_that_failed_is_told_in_its_words() -> None:
    started = JobResult(JobKind.START, 3, NOW_S - 1, None)
    down = replace(CRASHED, last_words=WORDS)
    seen = view(FRA, server=down, fence=IDLE, results=(started,), memory=memory())
    assert str(decide(seen).problem).endswith(f"exited before it came up: {WORDS}")


def test_a_server_that_lets_nobody_in_is_told_in_its_words() -> None:
    seen = view(
        server=PostgresView(PostgresRunState.STARTING, last_words=WORDS),
        memory=memory(published_s=0.0),
    )
    assert any(WORDS in each for each in published(decide(seen)))


def test_a_node_that_keeps_its_old_settings_is_known_by_its_status() -> None:
    refused = replace(PRIMARY, refused_settings=(f"it did not start: {WORDS}",))
    warnings = published(decide(view(server=refused, memory=memory(published_s=0.0))))
    status = {"nodes": [{"name": "ams", "warnings": [*warnings, "its disk is full"]}]}
    (told,) = list_setting_errors(status_of(status), "ams")
    assert WORDS in told
    assert list_setting_errors(status_of(status), "fra") == ()
