"""The proxy answers as PostgreSQL does, whatever a client sends and in whatever order.

`./dev bench sequences` runs any number of such sessions.
"""

from collections.abc import Iterator

import pytest

from tests.integration.proxy.alike.chance import session
from tests.integration.proxy.alike.migrating import (
    MigrationSession,
    Request,
    describe_migration_fault,
    migration_session,
    play_migrations,
)
from tests.integration.proxy.alike.migration_texts import SUBJECTS
from tests.integration.proxy.alike.playing import Scene, scene
from tests.integration.proxy.alike.shrinking import describe_fault
from tests.integration.proxy.alike.spoken import Client, Said, Session
from tests.integration.proxy.frames import SYNC, bind, client, execute, extended, parse, query, words

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def made() -> Iterator[Scene]:
    with scene() as made:
        yield made


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(1, 9), pytest.param(range(9, 60), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_random_sessions_are_answered_as_by_postgres(made: Scene, seeds: range):
    made.counts.clear()
    for seed in seeds:
        parted = made.play(session(seed))
        assert parted is None, f"{parted}\nto have it smaller: ./dev bench sequences --seed {seed} --sequences 1"
    assert made.counts["sequences"] > 25 * len(seeds), "too many sessions were cut short"
    assert made.counts["cancels"] > 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(len(SUBJECTS)), pytest.param(range(10, 100), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_a_client_that_connects_after_a_migration_is_answered_as_a_new_connection(made: Scene, seeds: range):
    made.counts.clear()
    for seed in seeds:
        parted = play_migrations(made, migration_session(seed))
        repeat = f"./dev bench sequences --migrations --seed {seed} --sequences 1"
        assert parted is None, f"{parted}\nto have it smaller: {repeat}"
    assert made.counts["migrations"] > 2 * len(seeds)
    assert made.counts["sequences"] > 10 * len(seeds), "too few requests were judged"


@pytest.mark.slow
def test_a_difference_between_migrations_is_found_and_made_small(made: Scene):
    same = Request(0, "SELECT 1", "simple", is_in_block=False)
    differs = Request(1, "SELECT pg_backend_pid()", "prepared", is_in_block=True)
    planted = MigrationSession("view", 1, (same, differs, same))
    parted = play_migrations(made, planted)
    assert parted is not None
    small = MigrationSession("view", 1, (differs,))
    assert describe_migration_fault(made, planted, parted).startswith(f"{small}\nclient 1 was told something else")


def queries(*texts: str) -> Session:
    return Session((Client(),), 1, tuple(Said(0, text, query(text), waits=True) for text in texts))


def test_what_differs_is_found_and_made_small(made: Scene):
    """The planted difference is the backend's pid, which is never the same."""
    planted = queries("SELECT 1", "BEGIN", "SELECT pg_backend_pid()", "COMMIT", "SELECT 2")
    parted = made.play(planted)
    assert parted is not None
    small = queries("SELECT pg_backend_pid()")
    assert describe_fault(made, planted, parted).startswith(f"{small}\nclient 0 was told something else")


def test_a_wrong_row_is_found_behind_a_right_answer(made: Scene):
    parted = made.play(queries("INSERT INTO events VALUES (0, pg_backend_pid())"))
    assert "client 0 has stored other rows" in str(parted)


def test_a_missing_answer_is_found(made: Scene):
    parted = made.play(queries("SELECT pg_sleep(600) WHERE current_database() = 'proxied'"), patience_s=0.1)
    assert "client 0 waits for ever" in str(parted)


def test_a_request_that_is_pipelined_behind_a_resets_end_has_the_startup_settings(made: Scene):
    texts = ("BEGIN", "RESET ALL", "COMMIT", "SHOW app.x")
    said = tuple(Said(0, text, query(text), waits=text != "COMMIT") for text in texts)
    assert made.play(Session((Client((("app.x", "mine"),)),), 1, said)) is None


def test_a_setting_that_a_procedure_commits_before_an_error_stays_with_its_client(made: Scene):
    texts = ("SET search_path = other", "CALL public.commit_twice(0)", "SELECT 1/0")
    group = b"".join(parse(text) + bind() + execute() for text in texts) + SYNC
    said = (Said(0, str(texts), group, waits=True, is_crowded=True), *queries("SHOW search_path").said)
    assert made.play(Session((Client(),), 1, said)) is None


def test_a_held_cursor_causes_no_warning(made: Scene):
    assert made.play(queries("DECLARE h CURSOR WITH HOLD FOR SELECT 1", "FETCH 1 FROM h")) is None


@pytest.mark.slow
def test_a_bind_between_two_errors_does_not_run_a_skipped_statement(made: Scene):
    fails_late = parse("SELECT 1 / length(pg_sleep(0.3)::text)") + bind() + execute()
    with client(made.stage.proxy.port, database="servers_1") as wire:
        assert wire.ask(extended("SELECT 1/0"), fails_late, parse("SELECT 'skipped'"), SYNC) == ["1", "22012", "I"]
        assert wire.ask(bind(), execute(), SYNC) == ["1", "2", "22012", "I"]
        assert words(wire.until_ready()) == ["2", "22012", "I"]


@pytest.mark.slow
def test_a_seed_is_always_the_same_session():
    assert str(session(7)) == str(session(7)) != str(session(8))
