"""Authentication while `auth_query` gets no answer, and what an unknown user can find out."""

import base64
import json
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from bench.harness.postgres_servers import HOST, give
from bench.pooling.proxy_peers import Flightmode, Front
from flightmode.config import parse_config
from flightmode.provision.service_probes.service_health_scripts import render_proxy_probe
from tests.integration.proxy.frames import READY_IDLE, Script, Sham, Wire, fields, frame, sham, startup
from tests.integration.server_dirs import room
from tests.unit.provision.plan_setup import TEXT
from tests.wait import WAIT_S, also_timed, until_blocking

pytestmark = pytest.mark.integration

LINE = "SCRAM-SHA-256$4096:{0}${0}:{0}".format(base64.b64encode(bytes(32)).decode())
CAN_NOT = "could not look up this user's secret in the database"


class Comer(Wire):
    """A client that has sent its startup packet."""

    def __init__(self, proxy: Flightmode, user: str) -> None:
        super().__init__(socket.create_connection((HOST, proxy.port), timeout=WAIT_S))
        self.send(startup(user=user))

    def __enter__(self) -> Comer:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def is_asked(self) -> str:
        """Return the authentication method that the proxy asks for, or its error message."""
        tag, body = self.next()
        if tag == "E":
            return fields(body)["M"]
        return {5: "md5", 10: "SCRAM"}[struct.unpack("!I", body[:4])[0]]

    def salt(self) -> str:
        """Begin a SCRAM exchange, and return the salt and iteration count."""
        assert self.is_asked() == "SCRAM"
        first = b"n,,n=,r=abc"
        self.send(frame(b"p", b"SCRAM-SHA-256\0" + struct.pack("!I", len(first)) + first))
        _, body = self.next()
        return body.partition(b",s=")[2].decode()


def private(path: Path, text: str) -> str:
    path.write_text(text)
    path.chmod(0o600)
    give(path)
    return str(path)


# ------------------------------------------------------------------- secrets of the database


@dataclass
class Oracle:
    """A script that answers with the same secret for every user, until `hangs` is set."""

    hangs: threading.Event
    is_asked: threading.Event

    def __call__(self, wire: Wire, _: Sham) -> None:
        while True:
            tag, _body = wire.next()
            if tag != "S":
                continue
            if self.hangs.is_set():
                self.is_asked.set()
                wire.is_closed()
                return
            row = struct.pack("!HI", 1, len(LINE)) + LINE.encode()
            answer = (frame(b"1"), frame(b"2"), frame(b"D", row), frame(b"C", b"SELECT 1\0"))
            wire.send(*answer, READY_IDLE)


@dataclass
class Asking:
    """A proxy that uses `auth_query`, and the script of its fake primary."""

    proxy: Flightmode
    ams: Oracle

    def comes(self, user: str) -> Comer:
        return Comer(self.proxy, user)

    def reload(self) -> None:
        process = self.proxy.process
        assert process is not None
        assert process.stdin is not None
        process.stdin.write(json.dumps({"config": self.proxy.config()}).encode() + b"\n")
        process.stdin.flush()
        until_blocking(lambda: "reloaded" in self.proxy.log_tail(), "it has read them")


@contextmanager
def asking(**limits: object) -> Iterator[Asking]:
    ams = Oracle(threading.Event(), threading.Event())
    fra: Script = Oracle(threading.Event(), threading.Event())
    with room("fm-logins-") as base, sham(ams) as first, sham(fra) as second:
        front = Front(base, {"ams": first.port, "fra": second.port}, "ams")
        proxy = Flightmode(front, limits=limits)
        query = {"user": "asker", "database": "postgres", "sql": "SELECT secret"}
        query["secret_file"] = private(base / "asker", "word\n")
        proxy.changed["auth"] = {"rules": [{"type": "host", "method": "md5"}], "query": query}
        try:
            proxy.start()
            yield Asking(proxy, ams)
        finally:
            proxy.stop()


def test_who_comes_before_the_first_news_waits_for_them():
    with asking() as here:
        here.proxy.stop()
        settings = here.proxy.base / "config.json"
        here.proxy.spawn(here.proxy.program, settings, stdin=subprocess.PIPE)
        with here.comes("bob") as client:
            client.socket.settimeout(0.5)
            with pytest.raises(TimeoutError):
                client.is_asked()
            client.socket.settimeout(WAIT_S)
            here.proxy.news("ams")
            assert client.is_asked() == "SCRAM"


@pytest.mark.slow
def test_who_has_waited_in_vain_for_somebody_to_ask_is_told_so():
    # The deadline counts from the connect. The startup packet must be in time despite a stall.
    with asking(preauth_s=4.0) as here:
        here.ams.hangs.set()
        with here.comes("bob") as client:
            assert client.is_asked() == CAN_NOT


def test_who_was_known_is_still_known_after_a_reload_without_a_primary():
    with asking() as here:
        with here.comes("bob") as client:
            assert client.is_asked() == "SCRAM"
        here.ams.hangs.set()
        here.proxy.news(None)
        here.reload()
        with here.comes("bob") as client:
            assert client.is_asked() == "SCRAM"


@pytest.mark.slow
@also_timed(8)
def test_names_that_nobody_has_keep_no_user_out_while_the_primary_hangs(limit_s: float):
    with asking() as here, ExitStack() as stack:
        with here.comes("bob") as client:
            assert client.is_asked() == "SCRAM"
            # After a failed proof, the cached secret expires within a second.
            client.send(frame(b"p", b"nonsense"))
            assert client.is_closed()
        doubted_s = time.monotonic()
        until_blocking(lambda: time.monotonic() > doubted_s + 1.1, "the answer is too old")
        here.ams.hangs.set()
        strangers = [stack.enter_context(here.comes(f"x{number}")) for number in range(3)]
        assert here.ams.is_asked.wait(WAIT_S)
        with here.comes("bob") as client:
            # The timed run requires an answer before `preauth_s` is over.
            client.socket.settimeout(limit_s)
            assert client.is_asked() == "SCRAM"
        here.proxy.primary("fra")
        for stranger in strangers:
            assert stranger.is_asked() == "SCRAM", "those who are new go where the primary is"


@pytest.mark.slow
def test_provision_sees_that_a_proxy_behind_a_balancer_serves():
    with room("fm-logins-") as base:
        proxy = Flightmode(Front(base, {"ams": 1}, "ams"), proxy_protocol=True)
        config = parse_config(f"{TEXT}[proxy]\nport = {proxy.port}\nproxy_protocol = true\n", name="it")
        asks = [sys.executable, "-c", render_proxy_probe(config)]
        try:
            proxy.start()
            assert subprocess.run(asks, check=False).returncode == 0
        finally:
            proxy.stop()
        assert subprocess.run(asks, capture_output=True, check=False).returncode != 0


# --------------------------------------------------------------------- what strangers learn


@contextmanager
def proxies(count: int, method: str, salt: str = "") -> Iterator[list[Flightmode]]:
    """Start `count` proxies that have the same two users in their users files."""
    with room("fm-logins-") as base, ExitStack() as stack:
        front = Front(base, {"ams": 1}, "ams", secrets={"ada": LINE, "eve": "word"})
        made = [Flightmode(front) for _ in range(count)]
        for each in made:
            each.changed["auth"] = {
                "rules": [{"type": "host", "method": method}],
                "users_file": str(each.base / "users.txt"),
                "salt_file": private(base / "salt", salt),
            }
            stack.callback(each.stop)
            each.start()
        yield made


def test_where_a_rule_says_md5_a_stranger_is_asked_as_users_with_secrets_of_scram_are():
    with proxies(1, "md5") as (proxy,):
        for user, kind in {"ada": "SCRAM", "eve": "md5", "nobody": "SCRAM"}.items():
            with Comer(proxy, user) as client:
                assert client.is_asked() == kind
        proxy.front.secrets.pop("ada")
        proxy.stop()
        proxy.start()
        with Comer(proxy, "nobody") as client:
            assert client.is_asked() == "md5"


@pytest.mark.slow
def test_a_stranger_gets_the_same_salt_from_all_proxies_and_after_a_restart():
    def salts(word: str) -> set[str]:
        found = set()
        with proxies(2, "scram-sha-256", word) as made:
            for proxy in (*made, made[0]):
                with Comer(proxy, "nobody") as client:
                    found.add(client.salt())
                proxy.stop()
                proxy.start()
        return found

    assert len(salts("a-word-of-a-machine-that-nobody-can-guess\n")) == 1
    assert len(salts("guessable\n")) == 3, "nobody may try guesses on a salt"
