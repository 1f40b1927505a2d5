"""The proxy keeps its limits of time and memory with slow, half-open or broken peers."""

import resource
import select
import socket
import ssl
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from bench.harness.postgres_servers import HOST, Server
from bench.pooling.proxy_peers import Flightmode, Front, flightmode_binary
from tests.integration.proxy.frames import (
    READY_IDLE,
    SSL_REQUEST,
    SYNC,
    Script,
    Sham,
    Wire,
    bind,
    client,
    execute,
    extended,
    fields,
    frame,
    parse,
    query,
    startup,
    words,
)
from tests.integration.proxy.hostile_setup import before, proxy, raw
from tests.integration.proxy.stage import certificate, most_resident_kb, reloaded, resident_kb
from tests.integration.server_dirs import room
from tests.wait import NEVER_S, WAIT_S, also_timed, until_blocking

pytestmark = pytest.mark.integration


HASTY = {"hold_for_s": 1, "query_wait_s": 0, "server_connect_s": 0.5}


@pytest.fixture(scope="module")
def real() -> Iterator[Flightmode]:
    with room("fm-hostile-") as base, ExitStack() as stack:
        server = Server(base, "ams")
        stack.callback(server.kill)
        server.create()
        server.start()
        with proxy(base, server.port) as made:
            yield made


def is_well(made: Flightmode) -> bool:
    with client(made.port) as wire:
        return wire.ask(query("SELECT 1")) == ["T", "1", "SELECT 1", "I"]


# ------------------------------------------------------------------ clients

GREETINGS = {
    "nothing": b"",
    "half a length": b"\0\0",
    "half a packet": startup()[:20],
    "a huge length": struct.pack("!II", 0x7FFFFFFF, 196608),
    "a length of nothing": struct.pack("!II", 0, 196608),
    "another protocol": b"GET / HTTP/1.1\r\n\r\n",
    "a negative length": struct.pack("!iI", -1, 196608),
    "bytes behind the request for TLS": SSL_REQUEST + startup(),
    "two requests for TLS and nothing": SSL_REQUEST * 2,
    "zeroes": bytes(9000),
    "no user": struct.pack("!IIB", 9, 196608, 0),
}


@pytest.mark.slow
@pytest.mark.parametrize("greeting", GREETINGS)
@also_timed(4)
def test_pitfall_34_whoever_does_not_log_in_is_closed_in_time(greeting: str, real: Flightmode, limit_s: float):
    with reloaded(real, limits={"preauth_s": 1}):
        wire = raw(real, GREETINGS[greeting])
        began_s = time.monotonic()
        with wire.socket:
            assert wire.is_closed()
        assert time.monotonic() - began_s < limit_s
    assert is_well(real)


@pytest.mark.slow
def test_a_login_may_take_as_long_as_a_burst_from_a_busy_application(real: Flightmode):
    """1,000 logins from one process with a third of a core all end together, after over 20 s."""
    with room("fm-burst-") as base, proxy(base, real.front.nodes["ams"], limits={}) as made:
        wire = raw(made, b"")
        with wire.socket:
            assert select.select([wire.socket], [], [], 25) == ([], [], [])
            wire.send(startup())
            assert wire.next()[0] == "R"


@pytest.mark.slow
def test_pitfall_34_a_login_byte_by_byte_is_closed_by_its_deadline(real: Flightmode):
    """Each byte comes in time, but the whole packet would take a minute."""
    told, pause_s = b"nothing", 0.05
    with reloaded(real, limits={"preauth_s": 1}), raw(real, b"").socket as connection:
        connection.settimeout(pause_s)
        with suppress(ConnectionError):
            for byte in startup(application_name="x" * int(WAIT_S / pause_s)):
                connection.sendall(bytes([byte]))
                with suppress(TimeoutError):
                    told = connection.recv(100)
                    break
            else:
                pytest.fail("it may take for ever")
    assert told[:1] != b"R", "it was let in"
    assert is_well(real)


SESSIONS = {
    "a huge query": b"Q" + struct.pack("!I", 0x7FFFFFF0),
    "a length below its own": b"Q" + struct.pack("!I", 3),
    "a negative length": b"Q" + struct.pack("!i", -5),
    "no message": b"\xff" + struct.pack("!I", 4),
    "a huge sync": b"S" + struct.pack("!I", 70000),
    "a password": frame(b"p", b"again\0"),
    "a text without its end": frame(b"Q", b"SELECT 1"),
    "a bind that promises values": frame(b"B", b"\0\0\0\0\xff\xff\0\0"),
}


@pytest.mark.parametrize("message", SESSIONS)
def test_pitfall_47_a_message_that_cannot_be_ends_its_client_and_nobody_else(message: str, real: Flightmode):
    with client(real.port) as wire:
        wire.send(SESSIONS[message])
        if message != "a huge query":
            tag, body = wire.next()
            assert tag == "E"
            assert fields(body)["S"] == "FATAL"
            assert wire.is_closed()
        before_kb = resident_kb(real)
        assert is_well(real)
        assert resident_kb(real) - before_kb < 5000, "nothing is set aside for a length alone"


@pytest.mark.slow
def test_pitfall_39_a_client_that_does_not_read_costs_no_memory(real: Flightmode):
    before_kb = resident_kb(real)
    with client(real.port) as wire:
        wire.send(query("SELECT repeat('x', 1000) FROM generate_series(1, 300000)"))
        most_kb = 0
        until_s = time.monotonic() + 1.0
        while time.monotonic() < until_s:
            most_kb = max(most_kb, resident_kb(real) - before_kb)
            time.sleep(0.02)
        assert most_kb < 5000
        rows = [tag for tag, _ in wire.until_ready()].count("D")
        assert rows == 300000, "and gets all of it when it does"


@pytest.mark.slow
def test_pitfall_39_answers_of_our_own_that_nobody_reads_cost_no_memory(real: Flightmode):
    """The proxy answers a Sync itself, so no server slows this client down."""
    before_kb = resident_kb(real)
    with client(real.port) as wire:
        wire.socket.settimeout(1)
        sent, most = 0, 100 << 20
        with suppress(TimeoutError):
            while sent < most:
                sent += wire.socket.send((SYNC * 20_000)[sent % len(SYNC) :])
        assert sent < most, "it is made to wait"
        assert resident_kb(real) - before_kb < 5000
        assert is_well(real), "and nobody else is"
        wire.socket.settimeout(WAIT_S)
        answers = sent // len(SYNC) * len(READY_IDLE)
        while answers > 0:
            answers -= len(wire.socket.recv(min(answers, 1 << 20)))


@pytest.mark.slow
def test_pitfall_40_both_sides_full_is_no_deadlock(real: Flightmode):
    """The client sends megabytes before it reads any of the megabytes of answers."""
    count = 3000
    with client(real.port) as wire:
        wire.socket.settimeout(WAIT_S)
        asked = extended(f"SELECT repeat('y', 5000), '{'z' * 3000}'") * count
        sending = threading.Thread(target=wire.send, args=(asked,))
        sending.start()

        def is_full() -> bool:
            return not select.select([], [wire.socket], [], 0.2)[1]

        until_blocking(lambda: is_full() or not sending.is_alive(), "no more can be sent")
        for _ in range(count):
            assert wire.until_ready()[-1] == ("Z", b"I")
        sending.join(WAIT_S)
        assert not sending.is_alive()


@pytest.mark.slow
def test_a_thousand_half_open_clients_are_gone_after_their_deadline(real: Flightmode):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(4096, hard), hard))

    def crowd(stack: ExitStack) -> Iterator[Wire]:
        for _ in range(1000):
            wire = raw(real, startup()[:9])
            stack.enter_context(wire.socket)
            yield wire

    try:
        before_kb = resident_kb(real)
        with ExitStack() as stack:
            list(crowd(stack))
            assert is_well(real), "they keep nobody out"
            assert resident_kb(real) - before_kb < 30_000
        # A client gets its deadline when the proxy accepts it, which may be long after it connects.
        with reloaded(real, limits={"preauth_s": 1}), ExitStack() as stack:
            for wire in list(crowd(stack)):
                assert wire.is_closed()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.slow
def test_a_crowd_that_never_logs_in_leaves_descriptors_for_servers_and_room_for_others():
    with room("fm-hostile-") as base, ExitStack() as stack:
        server = Server(base, "ams")
        stack.callback(server.kill)
        server.create()
        server.start()
        few = base / "few-files"
        few.write_text(f'#!/bin/sh\nulimit -n 128\nexec {flightmode_binary()} "$@"\n')
        few.chmod(0o755)
        front = Front(base, {"ams": server.port}, "ams", secrets={"postgres": ""})
        made = Flightmode(front, program=few, limits={"preauth_s": NEVER_S})
        stack.callback(made.stop)
        made.start()
        wire = stack.enter_context(client(made.port))
        for _ in range(300):
            one = stack.enter_context(socket.create_connection((HOST, made.port)))
            with suppress(ConnectionError):
                one.sendall(startup()[:9])
        server.kill()
        server.start()
        assert wire.ask(query("SELECT 1")) == ["T", "1", "SELECT 1", "I"]
        elsewhere = socket.create_connection((HOST, made.port), WAIT_S, ("127.0.0.2", 0))
        other = Wire(stack.enter_context(elsewhere))
        other.send(startup())
        assert other.until_ready()[-1] == ("Z", b"I")


@pytest.mark.slow
def test_thousands_of_logins_leave_nothing_behind(real: Flightmode):
    def log_in(times: int) -> None:
        for _ in range(times):
            assert is_well(real)

    log_in(50)
    before_kb = resident_kb(real)
    threads = [threading.Thread(target=log_in, args=(400,)) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert resident_kb(real) - before_kb < 8000
    assert real.process is not None
    files = Path(f"/proc/{real.process.pid}/fd")
    until_blocking(lambda: len(list(files.iterdir())) < 40, "their sockets are closed")


@pytest.mark.slow
def test_garbage_in_place_of_a_handshake_is_closed_in_time():
    with room("fm-hostile-") as base, ExitStack() as stack:
        tls = certificate(base)
        server = Server(base, "ams")
        stack.callback(server.kill)
        server.create()
        server.start()
        made = stack.enter_context(proxy(base, server.port, client_tls=tls))
        for garbage in (b"", b"\x16", b"\x16\x03\x01\xff\xff" + bytes(100), startup(), bytes(3000)):
            with reloaded(made, limits={"preauth_s": 1}):
                wire = raw(made, SSL_REQUEST)
                with wire.socket, suppress(ConnectionError):
                    # If this process stalls, the deadline passes before the request is sent.
                    assert wire.socket.recv(1) in (b"S", b"")
                    wire.send(garbage)
                    assert wire.is_closed()
        wire = raw(made, SSL_REQUEST)
        assert wire.socket.recv(1) == b"S"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(wire.socket) as secured:
            inside = Wire(secured)
            inside.send(startup())
            assert inside.until_ready()[-1][0] == "Z"
            inside.send(b"\0" * 50)
            assert inside.next()[0] == "E"
            assert inside.is_closed()


# ------------------------------------------------------------------ servers


def _after_a_query(answer: bytes, *, then_close: bool = False) -> Script:
    """Return a script that sends `answer` after each Query or Sync."""

    def script(wire: Wire, _: Sham) -> None:
        while True:
            tag, _body = wire.next()
            if tag in "QS":
                wire.send(answer)
                if then_close:
                    return

    return script


NONSENSE = {
    "no message": b"\xff\0\0\0\4",
    "a huge row": b"D" + struct.pack("!I", 0x7FFFFFFF) + bytes(100),
    "a second login": frame(b"R", bytes(4)),
    "an answer to something else": frame(b"1"),
    "ready in no state": frame(b"Z", b"?"),
    "a short length": b"D\0\0\0\1",
    "an error without its end": frame(b"E", b"SERROR\0C42"),
    "another protocol": b"HTTP/1.1 400 Bad Request\r\n\r\n",
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("answer", NONSENSE)
def test_pitfall_38_nonsense_of_a_server_is_its_loss_and_told_as_that(answer: str):
    with (
        before(_after_a_query(NONSENSE[answer], then_close=True)) as (made, _),
        client(made.port) as wire,
    ):
        wire.send(query("INSERT INTO t VALUES (1)"))
        try:
            told = wire.until_ready()
        except ConnectionResetError:
            assert answer == "a huge row", "it has half a row: nothing can follow that"
            return
        assert fields(told[-2][1])["C"] == "08007"
        assert told[-1] == ("Z", b"I")


@pytest.mark.parametrize("tag", ["E", "T", "A"])
def test_pitfall_47_a_server_whose_message_has_no_end_is_given_up(tag: str):
    def endless(wire: Wire, _: Sham) -> None:
        while wire.next()[0] != "Q":
            """Skip everything before the first query."""
        wire.send(tag.encode() + struct.pack("!I", 0x3FFFFF00))
        while True:
            wire.send(bytes(65536))

    with before(endless) as (made, _), client(made.port) as wire:
        before_kb = resident_kb(made)
        assert wire.ask(query("INSERT INTO t VALUES (1)")) == ["08007", "I"]
        assert resident_kb(made) - before_kb < 5000


@pytest.mark.slow
def test_pitfall_47_a_long_notice_goes_on_in_parts():
    notice = frame(b"N", b"SNOTICE\0C00000\0M" + b"x" * 8_000_000 + b"\0\0")
    answer = notice + frame(b"C", b"DO\0") + READY_IDLE
    with before(_after_a_query(answer)) as (made, _), client(made.port) as wire:
        before_kb = most_resident_kb(made)
        assert wire.ask(query("DO 'loud'")) == ["DO", "I"]
        assert most_resident_kb(made) - before_kb < 3000


def test_pitfall_54_a_server_that_stops_inside_a_row_never_makes_an_error_a_part_of_it():
    half = b"D" + struct.pack("!I", 200_000) + b"\0\1" + struct.pack("!I", 199_990) + bytes(100_000)
    with (
        before(_after_a_query(frame(b"T", bytes(2)) + half, then_close=True)) as (made, _),
        client(made.port) as wire,
    ):
        wire.send(query("SELECT long"))
        got = b""
        while more := wire.socket.recv(65536):
            got += more
        assert got.endswith(bytes(1000)), "the row, and nothing behind it"


@pytest.mark.slow
@also_timed(5)
def test_a_server_that_accepts_and_says_nothing_costs_a_deadline_and_no_more(limit_s: float):
    with (
        room("fm-hostile-") as base,
        socket.create_server((HOST, 0)) as listener,
        proxy(base, listener.getsockname()[1], times=HASTY) as made,
    ):
        wire = raw(made, startup())
        began_s = time.monotonic()
        tag, body = wire.next()
        assert (tag, fields(body)["C"]) == ("E", "57P03")
        assert time.monotonic() - began_s < limit_s
        wire.socket.close()


@pytest.mark.slow
def test_pitfall_38_a_server_that_sends_for_ever_without_being_asked_is_left():
    def talkative(wire: Wire, _: Sham) -> None:
        while True:
            wire.send(frame(b"1") * 100)

    with before(talkative, times=HASTY) as (made, _):
        before_kb = resident_kb(made)
        wire = raw(made, startup())
        with wire.socket:
            told = words([wire.next()])
            # On a busy machine, the login itself may get no server in time.
            if told == ["R"]:
                wire.until_ready()
                told = wire.ask(query("SELECT 1"))
            assert {"57P03", "08006", "40001"} & set(told), told
        assert resident_kb(made) - before_kb < 10_000


@pytest.mark.slow
def test_a_read_that_kills_every_server_is_not_run_for_ever():
    runs = []
    baseline = b"baseline 0 0 ok"

    def fragile(wire: Wire, _: Sham) -> None:
        said = wire.next()
        while said[0] != "Q" or b"a_view" not in said[1]:
            if said[0] == "Q":
                row = frame(b"D", struct.pack("!HI", 1, len(baseline)) + baseline)
                wire.send(row, frame(b"C", b"SELECT 1\0"), READY_IDLE)
            said = wire.next()
        runs.append(said)  # The client's query ends the session.

    with before(fragile) as (made, server), ExitStack() as stack:
        server.reported[b"session_authorization"] = b"postgres"
        wire = stack.enter_context(client(made.port))
        for _each in range(2):
            wire.send(query("SELECT * FROM a_view"))
            error, ready = wire.until_ready()
            assert words([error, ready]) == ["08006", "I"]
            assert "first check whether the change was applied" in fields(error[1])["H"]
            assert len(runs) == 4
            runs.clear()


@pytest.mark.slow
def test_a_server_that_dies_of_its_clients_settings_is_not_asked_without_end():
    def fragile(wire: Wire, _: Sham) -> None:
        while wire.next()[0] != "Q":
            """Any query ends the session, even the proxy's own that applies the settings."""

    with before(fragile) as (made, server), client(made.port, application_name="a") as wire:
        sessions = server.sessions
        with reloaded(made, times=HASTY):
            assert wire.ask(query("SELECT 1")) == ["57P03", "I"]
        assert server.sessions - sessions < 40


@pytest.mark.slow
@also_timed(5)
def test_who_kills_its_servers_is_given_up_in_time_also_while_they_serve_others(limit_s: float):
    def fragile(wire: Wire, _: Sham) -> None:
        while b"'bad'" not in (said := wire.next())[1]:
            status = b"T" if b"BEGIN" in said[1] else b"I"
            wire.send(frame(b"C", b"DONE\0"), frame(b"Z", status))

    with before(fragile) as (made, _), ExitStack() as stack:
        good = stack.enter_context(client(made.port))
        bad = stack.enter_context(client(made.port, application_name="bad"))
        assert good.ask(query("BEGIN")) == ["DONE", "T"]
        with reloaded(made, times=HASTY):
            began_s = time.monotonic()
            assert bad.ask(query("SELECT 1")) == ["57P03", "I"]
            assert time.monotonic() - began_s < limit_s
        assert good.ask(query("COMMIT")) == ["DONE", "I"]


def test_pitfall_42_a_server_that_says_goodbye_while_idle_is_not_handed_out():
    farewell = frame(b"E", b"SFATAL\0VFATAL\0C57P01\0Mbye\0\0")

    def brief(wire: Wire, server: Sham) -> None:
        while True:
            tag, _body = wire.next()
            if tag == "Q":
                wire.send(frame(b"C", b"INSERT 0 1\0"), READY_IDLE)
                if server.sessions == 1:
                    wire.send(farewell)
                    return

    with before(brief) as (made, server), client(made.port) as wire:
        assert wire.ask(query("INSERT INTO t VALUES (1)")) == ["INSERT 0 1", "I"]
        until_blocking(lambda: server.sessions > 1, "another session is made")
        assert wire.ask(query("INSERT INTO t VALUES (1)")) == ["INSERT 0 1", "I"]


def refusing(wire: Wire, server: Sham) -> None:
    """Refuse writes in the first session, as a standby does. Accept them in later sessions."""
    refusal = frame(b"E", b"SERROR\0C25006\0Mcannot execute INSERT in a read-only transaction\0\0")
    state = b"I"
    number = server.sessions
    while True:
        tag, body = wire.next()
        if tag != "Q":
            continue
        if b"BEGIN" in body:
            state, answer = b"T", frame(b"C", b"BEGIN\0")
        elif number == 1:
            state, answer = (b"E" if state == b"T" else b"I"), refusal
        else:
            answer = frame(b"C", b"INSERT 0 1\0")
        wire.send(answer, frame(b"Z", state))


def test_pitfall_52_a_write_refused_by_a_standby_is_held_and_runs_again():
    with before(refusing) as (made, server):
        server.reported.pop(b"in_hot_standby")
        with client(made.port) as wire:
            wire.send(query("INSERT INTO t VALUES (1)"))
            until_blocking(lambda: "found_in_recovery" in made.log_tail(), "the store is asked")
            made.primary("ams")
            assert words(wire.until_ready()) == ["INSERT 0 1", "I"]


def test_pitfall_52_a_transaction_refused_by_a_standby_is_to_be_retried():
    with before(refusing) as (made, server):
        server.reported.pop(b"in_hot_standby")
        with client(made.port) as wire:
            assert wire.ask(query("BEGIN")) == ["BEGIN", "T"]
            assert wire.ask(query("INSERT INTO t VALUES (1)")) == ["40001", "E"]
            assert wire.ask(query("ROLLBACK")) == ["ROLLBACK", "I"]
        until_blocking(lambda: "found_in_recovery" in made.log_tail(), "the store is asked")


def test_pitfall_52_a_primary_that_refuses_a_write_is_none_of_our_affair():
    with before(refusing) as (made, _), client(made.port) as wire:
        assert wire.ask(query("INSERT INTO t VALUES (1)")) == ["25006", "I"]


@pytest.mark.slow
def test_pitfall_23_a_server_is_not_reused_until_the_cancel_for_it_has_come_through():
    """While the cancel's connection is open, it could still hit the next client's statement."""
    asked = threading.Event()

    def slow(wire: Wire, server: Sham) -> None:
        while True:
            tag, _body = wire.next()
            if tag == "Q":
                asked.set()
                until_blocking(lambda: server.cancels, "its cancel arrived", equals=1)
                wire.send(frame(b"C", b"SELECT 0\0"), READY_IDLE)

    one = {"*": {"pool_mode": "transaction", "pool_size": 1}}
    with before(slow, databases=one) as (made, server), ExitStack() as stack:
        server.cancels_end.clear()
        wire = raw(made, startup())
        stack.callback(wire.socket.close)
        key = next(body for tag, body in wire.until_ready() if tag == "K")
        wire.send(query("SELECT 1"))
        assert asked.wait(WAIT_S)
        cancel = raw(made, struct.pack("!II", 8 + len(key), 80877102) + key)
        stack.callback(cancel.socket.close)
        assert words(wire.until_ready()) == ["SELECT 0", "I"]
        other = stack.enter_context(client(made.port))
        other.send(query("SELECT 2"))
        other.socket.settimeout(0.5)
        with pytest.raises(TimeoutError):
            other.next()
        assert server.sessions == 1
        server.cancels_end.set()
        other.socket.settimeout(WAIT_S)
        assert words(other.until_ready()) == ["SELECT 0", "I"]
        assert server.sessions == 1


def test_pitfall_13_an_error_at_a_parse_is_the_clients_and_leaves_the_name_free(real: Flightmode):
    with client(real.port) as wire:
        assert wire.ask(parse("SELEC 1", "s"), SYNC) == ["42601", "I"]
        good = parse("SELECT 1", "s") + bind("s") + execute() + SYNC
        assert wire.ask(good) == ["1", "2", "1", "SELECT 1", "I"]
