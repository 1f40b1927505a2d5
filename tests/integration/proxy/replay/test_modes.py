"""The operator chooses `off`, `outcome` or `strict`, and a client can opt out."""

import pytest

from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    ORDER,
    READ_ORDERS,
    RETRY,
    TEA,
    Rig,
    say,
)
from tests.integration.proxy.stage import reloaded

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

ANSWERS = {"off": "08007", "outcome": "40001", "strict": "INSERT 0 1"}
"""What each mode answers to a lone write that never arrived."""


def answer_to_a_lost_write(rig: Rig, *statements: str, **parameters: str) -> str:
    with rig.wire(**parameters) as wire:
        before = rig.runs()
        rig.link.lose(Loss(TEA, "unsent"))
        answer = say(wire, *statements, ORDER)[0]
        assert rig.runs() - before == (answer == ANSWERS["strict"])
        return answer


@slow
@pytest.mark.parametrize("mode", ["strict", "full"])
def test_full_means_strict(rig: Rig, mode: str) -> None:
    rig.start(replay=mode, admin={"users": ["postgres"]})
    assert answer_to_a_lost_write(rig, "BEGIN", READ_ORDERS) == ANSWERS["strict"]
    assert answer_to_a_lost_write(rig, "BEGIN", "DELETE FROM orders") == "40001"
    assert rig.losses() == {("replayed", ""): 1, ("retry", "strict"): 1}


def test_a_user_overrides_a_database_which_overrides_the_proxy(rig: Rig) -> None:
    databases = {"postgres": {}, "shop": {"dbname": "postgres", "replay": "outcome"}}
    rig.start(replay="off", databases=databases, users={"other": {"replay": "strict"}})
    assert answer_to_a_lost_write(rig) == ANSWERS["off"]
    assert answer_to_a_lost_write(rig, database="shop") == ANSWERS["outcome"]
    assert answer_to_a_lost_write(rig, database="shop", user="other") == ANSWERS["strict"]


@slow
@pytest.mark.parametrize("mode", ["off", "outcome"])
@pytest.mark.parametrize("place", ["proxy", "database", "user"])
def test_a_lower_mode_replays_nothing(rig: Rig, mode: str, place: str) -> None:
    sections = {
        "proxy": {"replay": mode},
        "database": {"databases": {"postgres": {"replay": mode}}},
        "user": {"users": {"app": {"replay": mode}}},
    }
    rig.start(**sections[place])
    assert answer_to_a_lost_write(rig) == ANSWERS[mode]
    assert answer_to_a_lost_write(rig, "BEGIN", READ_ORDERS) == "40001"


def test_a_refused_replay_leaves_its_server_clean_in_the_pool(rig: Rig) -> None:
    rig.start(pool_size=1)
    with rig.connect() as other, rig.wire() as wire:
        say(wire, "SET work_mem = '5MB'", "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "unsent"))
        assert say(wire, "COMMIT")[0] == "40001"
        reset = rig.rows("SELECT pid FROM pg_stat_activity WHERE query = 'DISCARD ALL'")
        asked = "SELECT pg_backend_pid(), current_setting('work_mem')"
        assert other.execute(asked).fetchall() == [(pid, "4MB") for (pid,) in reset]
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_the_mode_outcome_finds_a_commit(rig: Rig) -> None:
    rig.start(replay="outcome")
    with rig.wire() as wire:
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
def test_a_reload_stops_the_replay_of_an_open_transaction(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS)
        with reloaded(rig.proxy, users={"app": {"replay": "off"}}):
            rig.link.cut()
            assert say(wire, "SELECT 1") == RETRY


@pytest.mark.parametrize(
    "statements",
    [
        ["BEGIN", "SET LOCAL flightmode.replay = off"],
        ["SET flightmode.replay = off", "BEGIN"],
        *(
            pytest.param(each, marks=slow)
            for each in (
                ["BEGIN", "SET flightmode.replay = off"],
                ["BEGIN", 'SET LOCAL "flightmode" . REPLAY TO outcome'],
                ["SET flightmode.replay = 'of'", "BEGIN"],
                ["SELECT set_config('flightmode.replay', 'off', false)", "BEGIN"],
                ["BEGIN", "SELECT opt_out()"],
            )
        ),
    ],
    ids=" ".join,
)
def test_a_client_opts_out_by_a_statement(rig: Rig, statements: list[str]) -> None:
    rig.create(
        "CREATE FUNCTION opt_out() RETURNS void LANGUAGE plpgsql AS 'BEGIN SET LOCAL flightmode.replay = off; END'"
    )
    assert answer_to_a_lost_write(rig, *statements) == "40001"


@slow
@pytest.mark.parametrize("is_local", [True, False])
def test_a_client_opts_out_by_bound_parameters(rig: Rig, is_local: bool) -> None:
    with rig.connect() as client:
        client.execute("BEGIN")
        client.execute("SELECT set_config(%s, %s, %s)", ("flightmode.replay", "off", is_local))
        client.execute(READ_ORDERS)
        rig.link.cut()
        assert client.pgconn.exec_(b"SELECT 1").error_field(ord("C")) == b"40001"


@slow
@pytest.mark.parametrize("parameters", [{"options": "-c flightmode.replay=off"}, {"flightmode.replay": "off"}], ids=str)
def test_a_client_opts_out_when_it_logs_in(rig: Rig, parameters: dict[str, str]) -> None:
    assert (answer_to_a_lost_write(rig, **parameters), rig.runs()) == ("40001", 0)
    assert answer_to_a_lost_write(rig) == ANSWERS["strict"]


@slow
def test_a_role_opts_out(rig: Rig) -> None:
    rig.server.sql("ALTER ROLE app SET flightmode.replay = off")
    assert (answer_to_a_lost_write(rig), rig.runs()) == ("40001", 0)
    assert answer_to_a_lost_write(rig, user="other") == ANSWERS["strict"]


@slow
@pytest.mark.parametrize(
    "before",
    [
        ["BEGIN", "SET LOCAL flightmode.replay = off", "COMMIT"],
        ["SET flightmode.replay = off", "RESET flightmode.replay"],
    ],
    ids=["local", "reset"],
)
def test_an_opt_out_that_has_ended_does_not_count(rig: Rig, before: list[str]) -> None:
    assert answer_to_a_lost_write(rig, *before, "BEGIN") == ANSWERS["strict"]
