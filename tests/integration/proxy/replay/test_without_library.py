"""Without the library the proxy serves. It guesses no outcome, and replays no block."""

from collections.abc import Iterator

import pytest

from bench.harness.postgres_servers import Server
from tests.integration.proxy.frames import extended, query
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ORDER, READ_ORDERS, RETRY, UNKNOWN, Rig, cluster, primary, say
from tests.integration.proxy.replay.standby_wait import cancel_wait, standby_away

pytestmark = pytest.mark.integration
slow = pytest.mark.slow


@pytest.fixture(scope="module", params=["missing", pytest.param("left_out", marks=slow)])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with primary("15", library=request.param == "left_out") as made:
        yield made


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.start(server_library=not rig.server.library, admin={"users": ["postgres"]})
    return rig


def test_the_proxy_serves_and_runs_a_lone_read_again(rig: Rig) -> None:
    with rig.wire() as wire:
        assert say(wire, ORDER, "BEGIN", ORDER, "COMMIT") == COMMITTED
        assert say(wire, "SHOW local_preload_libraries")[1] == ""
        rig.link.lose(Loss(READ_ORDERS.encode(), "unsent"))
        assert say(wire, READ_ORDERS) == ["T", "2", "SELECT 1", "I"]


@slow
@pytest.mark.parametrize(("when", "orders"), [("unsent", 0), ("answered", 1)])
@pytest.mark.parametrize("requests", [[ORDER], ["BEGIN", ORDER, "COMMIT"]], ids=["lone", "block"])
def test_a_commit_in_doubt_gets_08007(rig: Rig, requests: list[str], when: str, orders: int) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(requests[-1].encode(), when))
        assert (say(wire, *requests), rig.orders()) == (UNKNOWN, orders)
    assert rig.losses() == {("unknown", "no_origin"): 1}


@slow
def test_a_block_gets_40001(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS)
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY
    assert rig.losses() == {("retry", "no_origin"): 1}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("quiet", ["nobody", "client", "role"])
def test_a_cancelled_wait_for_the_standby_gets_08007(rig: Rig, quiet: str) -> None:
    rig.server.sql("ALTER ROLE app SET client_min_messages = error" * (quiet == "role"))
    with rig.wire(synchronous_commit="on") as wire, standby_away(rig):
        say(wire, "SET client_min_messages = error" if quiet == "client" else "SELECT 1")
        for ask in (query, extended):
            wire.send(ask(ORDER))
            assert not cancel_wait(rig)
            assert wire.ask()[-2:] == UNKNOWN


@slow
def test_a_new_primary_without_the_library_gives_no_verdict() -> None:
    with cluster("15", "fra") as rig, rig.wire() as wire:
        standby = rig.servers[1]
        standby.stop()
        standby.library = False
        standby.start()
        rig.link.lose(Loss(b"COMMIT", "answered", lambda: rig.fail_over(standby)))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (UNKNOWN, 1)
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 2)
