"""An error in a pipeline leaves the same state as in PostgreSQL, and harms no other client.

The random sessions of `alike` found these cases.
"""

from collections.abc import Iterator

import pytest

from tests.integration.proxy.frames import (
    SYNC,
    Wire,
    bind,
    client,
    describe,
    execute,
    extended,
    frame,
    parse,
    query,
    words,
)
from tests.integration.proxy.stage import Stage, staged

pytestmark = pytest.mark.integration

WRONG = execute(portal="nobody")
CLOSE = frame(b"C", b"S\0")
USE = bind() + execute() + SYNC
NO_ROWS = frame(b"f", b"no\0")


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    """All clients share one server."""
    pool = {"pool_mode": "transaction", "pool_size": 1}
    with staged(databases={"*": pool}) as stage:
        stage.server.sql("CREATE TABLE t (n int)")
        yield stage


def answers(wire: Wire, *groups: bytes) -> list[list[str]]:
    """Send all groups at once, and return the answer to each."""
    wire.send(*groups)
    return [words(wire.until_ready()) for _ in groups]


def is_served(stage: Stage) -> bool:
    with client(stage.proxy.port) as other:
        return other.ask(query("SELECT 1")) == ["T", "1", "SELECT 1", "I"]


def test_pitfall_06_what_never_ran_keeps_no_server(stage: Stage):
    """A statement that is unknown, skipped or refused has no effect, so it pins no client."""
    unknown = bind("s") + execute() + execute() + SYNC
    with client(stage.proxy.port) as wire:
        assert answers(wire, unknown, unknown) == [["26000", "I"]] * 2
        assert is_served(stage)
        dropped = WRONG + parse("CREATE TEMP TABLE own ()") + USE
        assert wire.ask(dropped) == ["34000", "I"]
        assert is_served(stage)
        wire.ask(query("BEGIN; SELECT 1/0"))
        assert wire.ask(query("CREATE TEMP TABLE own ()")) == ["25P02", "E"]
        assert wire.ask(query("ROLLBACK")) == ["ROLLBACK", "I"]
        assert is_served(stage)


def test_pitfall_43_a_copy_with_a_sync_before_its_rows_frees_its_server(stage: Stage):
    """libpq sends a Sync before the rows. Here all messages arrive at once."""
    copy = parse("COPY t FROM STDIN") + bind() + execute() + SYNC
    with client(stage.proxy.port) as wire:
        assert wire.ask(copy, NO_ROWS, SYNC) == ["1", "2", "G", "57014", "I"]
        assert is_served(stage)


@pytest.mark.parametrize(
    "group",
    [
        parse("SELECT 'old'") + WRONG + parse("SELECT 'new'") + SYNC,
        parse("SELECT 'old'") + WRONG + CLOSE + SYNC,
        parse("SELECT 'old'") + WRONG + query("SELECT 1") + SYNC,
        parse("SELECT 'old'") + parse("selct") + SYNC,
        parse("SELECT 'old'") + CLOSE + SYNC,
    ],
    ids=["parse", "close", "query", "wrong", "closed"],
)
def test_pitfall_14_the_unnamed_statement_is_what_an_error_has_left(stage: Stage, group: bytes):
    def play(wire: Wire) -> list[list[str]]:
        first = answers(wire, group)
        assert is_served(stage), "and it has replaced the unnamed one at that server"
        return first + answers(wire, USE)

    with client(stage.server.port) as direct, client(stage.proxy.port) as wire:
        assert play(wire) == play(direct)


def test_pitfall_14_a_query_that_an_error_skips_ends_no_unnamed_statement(stage: Stage):
    """This includes messages sent before the error was known, and on another server than before."""
    with client(stage.proxy.port) as wire:
        assert wire.ask(parse("SELECT 'kept'"), SYNC) == ["1", "I"]
        assert is_served(stage)
        kept = ["2", "kept", "SELECT 1", "I"]
        assert answers(wire, WRONG + query("SELECT 1") + SYNC, USE) == [["34000", "I"], kept]


@pytest.mark.parametrize(
    "group",
    [WRONG + parse("SELECT 'mine'") + SYNC, WRONG + bind() + SYNC],
    ids=["parse", "bind"],
)
def test_pitfall_14_an_error_leads_to_no_statement_of_another_client(stage: Stage, group: bytes):
    with client(stage.proxy.port) as other, client(stage.proxy.port) as wire:
        assert "secret" in other.ask(extended("SELECT 'secret'"))
        assert answers(wire, group, USE) == [["34000", "I"], ["26000", "I"]]


def test_pitfall_13_a_failed_transaction_prepares_nothing(stage: Stage):
    """This includes a statement that its server has already prepared for another client."""
    with client(stage.proxy.port) as wire:
        assert wire.ask(parse("SELECT 1", "s"), SYNC) == ["1", "I"]
        assert wire.ask(query("BEGIN; SELECT 1/0"))[-1] == "E"
        assert wire.ask(parse("SELECT 1", "t"), SYNC) == ["25P02", "E"]
        wire.ask(query("ROLLBACK"))
        assert wire.ask(bind("t"), SYNC) == ["26000", "I"]
        assert wire.ask(parse("SELECT 1", "t"), bind("t"), execute(), SYNC)[-1] == "I"


@pytest.mark.parametrize("all_of_them", ["DEALLOCATE ALL", "DISCARD ALL"])
def test_pitfall_10_a_name_is_free_behind_what_frees_it_in_the_same_group(stage: Stage, all_of_them: str):
    frees = parse(all_of_them) + bind() + execute()
    again = parse("SELECT 'again'", "s") + describe("s") + bind("s") + execute() + SYNC
    with client(stage.proxy.port) as wire:
        assert wire.ask(parse("SELECT 'first'", "s"), SYNC) == ["1", "I"]
        told = ["1", "2", all_of_them, "1", "t", "T", "2", "again", "SELECT 1", "I"]
        assert wire.ask(frees, again) == told
        assert wire.ask(parse("SELECT 'third'", "s"), SYNC) == ["42P05", "I"]


def test_pitfall_10_a_deallocate_that_an_error_skips_costs_no_server(stage: Stage):
    with client(stage.proxy.port) as wire, client(stage.proxy.port) as other:
        assert wire.ask(parse("SELECT 'kept'", "s"), SYNC) == ["1", "I"]
        assert other.ask(query("DEALLOCATE ALL"))[-1] == "I", "the server does not know it"
        wire.send(WRONG)
        assert wire.next()[0] == "E"
        assert wire.ask(query("DEALLOCATE s"), SYNC) == ["I"]
        assert wire.ask(bind("s"), execute(), SYNC) == ["2", "kept", "SELECT 1", "I"]


def test_pitfall_10_a_deallocate_sent_behind_a_rollback_finds_its_statement(stage: Stage):
    with client(stage.proxy.port) as wire:
        assert wire.ask(parse("SELECT 1", "s"), SYNC) == ["1", "I"]
        assert wire.ask(query("BEGIN; SELECT 1/0"))[-1] == "E"
        frees = query("DEALLOCATE s")
        assert wire.ask(frees) == ["25P02", "E"]
        assert answers(wire, query("ROLLBACK"), frees) == [["ROLLBACK", "I"], ["DEALLOCATE", "I"]]


@pytest.mark.parametrize("behind", [b"", WRONG], ids=["alone", "error"])
def test_pitfall_03_a_two_phase_commit_of_no_transaction_takes_back_no_setting(stage: Stage, behind: bytes):
    """PREPARE TRANSACTION outside a block has the tag ROLLBACK, but undoes nothing."""
    texts = ("SET statement_timeout = '7s'", "PREPARE TRANSACTION 'none'")
    both = b"".join(parse(text) + bind() + execute() for text in texts)
    with client(stage.proxy.port) as wire, client(stage.proxy.port) as other:
        assert "ROLLBACK" in wire.ask(both, behind, SYNC)
        for asks, timeout in ((other, "0"), (wire, "7s")):
            assert timeout in asks.ask(query("SHOW statement_timeout"))


def test_pitfall_02_what_a_prepared_statement_sets_reaches_nobody_else(stage: Stage):
    asks = query("SHOW statement_timeout")
    with client(stage.proxy.port) as wire, client(stage.proxy.port) as other:
        wire.ask(query("PREPARE q AS SELECT set_config('statement_timeout', '7s', false)"))
        wire.ask(query("EXECUTE q"))
        wire.ask(query("DEALLOCATE ALL"))
        other.send(asks)
        wire.ask(query("DISCARD ALL"))
        assert "0" in words(other.until_ready())
