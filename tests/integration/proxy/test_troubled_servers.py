"""What clients see of an immediate shutdown, and of a server that is slow to accept logins."""

import pytest

from tests.integration.proxy.frames import (
    READY_IDLE,
    Sham,
    Wire,
    client,
    frame,
    query,
    startup,
)
from tests.integration.proxy.hostile_setup import before, raw
from tests.integration.proxy.stage import PATIENT
from tests.wait import NEVER_S, until_blocking

pytestmark = pytest.mark.integration

DONE = frame(b"C", b"COMMIT\0") + READY_IDLE


def warning(routine: bytes) -> bytes:
    """Build the warning of an immediate shutdown (postgres.c, quickdie), as raised by `routine`."""
    text = b"terminating connection due to immediate shutdown command"
    return frame(b"N", b"SWARNING\0VWARNING\0C57P01\0M" + text + b"\0R" + routine + b"\0\0")


@pytest.mark.parametrize("answered", [True, False])
def test_a_server_that_is_stopped_at_once_raises_no_doubt_about_a_commit(answered: bool):
    """A warning at a COMMIT can mean that the commit is unconfirmed. This warning does not."""

    def brief(wire: Wire, server: Sham) -> None:
        while True:
            tag, _body = wire.next()
            if tag == "Q" and server.sessions == 1:
                wire.send(DONE if answered else b"", warning(b"quickdie"))
                # Stay open, so that the next COMMIT comes before the close, as on a busy machine.
                if answered:
                    wire.is_closed()
                return
            if tag == "Q":
                wire.send(DONE)

    with before(brief) as (made, _), client(made.port) as wire:
        for tags in ("CZ" if answered else "EZ", "CZ"):
            wire.send(query("COMMIT"))
            assert "".join(tag for tag, _ in wire.until_ready()) == tags


def test_a_warning_that_somebody_raises_in_the_same_words_is_passed_on():
    def loud(wire: Wire, _: Sham) -> None:
        while True:
            if wire.next()[0] == "Q":
                wire.send(warning(b"exec_stmt_raise"), DONE)

    with before(loud) as (made, _), client(made.port) as wire:
        wire.send(query("COMMIT"))
        assert "".join(tag for tag, _ in wire.until_ready()) == "NCZ"


@pytest.mark.slow
def test_a_server_that_is_busy_gets_the_time_that_it_needs_for_a_login():
    """With a fixed timeout no login would succeed, and the retries would keep the server busy."""

    def works(wire: Wire, _: Sham) -> None:
        while True:
            if wire.next()[0] == "Q":
                wire.send(DONE)

    times = PATIENT | {"server_connect_s": 0.2}
    with before(works, times=times) as (made, server):
        server.hesitates_s = NEVER_S
        wire = raw(made, startup())
        with wire.socket:
            until_blocking(lambda: server.sessions > 1, "the proxy has given up its first login")
            server.hesitates_s = 1.0
            wire.until_ready()
            assert wire.ask(query("COMMIT")) == ["COMMIT", "I"]
