"""Plays a session against PostgreSQL and through the proxy, and finds the first difference.

    with scene() as made:
        assert made.play(session) is None

Each client has a connection to each of two identical databases.  Its messages go to PostgreSQL
first.  When PostgreSQL has answered, they go through the proxy, which must give the same answers.
Both databases must then have the same rows.  The clients take turns, and only a bystander competes
with them for a server.  So the right answers of a session are always the same.
"""

import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from socket import socket

from bench.harness.postgres_servers import BIN, eventually
from tests.integration.proxy import frames
from tests.integration.proxy.alike import texts
from tests.integration.proxy.alike.slow_link import SlowLink, send_parts
from tests.integration.proxy.alike.spoken import Said, Session, pieces, turns
from tests.integration.proxy.alike.talking import Direct, Proxied
from tests.integration.proxy.frames import HOST, SYNC, Wire, extended, frame, query, words
from tests.integration.proxy.stage import Console, Stage, reloaded, staged
from tests.wait import WAIT_S

MOST_SERVERS = 2
MOST_PREPARED = 4
"""The proxy's limit of prepared statements per server connection.

It is low, to cause evictions.
"""
CLEAN = "; ".join(f"DELETE FROM {table}" for table in texts.TABLES)
STORED = " UNION ALL ".join(f"SELECT '{table}', * FROM {table} WHERE who = $1" for table in texts.TABLES)
END_STALLS = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE wait_event = 'PgSleep'"
COMPLAINT = re.compile(r".*(?:dropping a server connection|panicked).*")
"""Matches what the proxy logs when it has lost track of a server's answers.  A replay may hide that from clients."""
OVER = "SELECT 'over'"
# These messages end any COPY, extended-protocol group or transaction that is in progress.
ENDING = frame(b"f", b"it ends\0") + SYNC + query("ROLLBACK") + query(OVER)


@dataclass(frozen=True)
class Parted:
    """A point where the proxy answered a client differently than PostgreSQL."""

    who: str
    expected: list[str]
    told: list[str]
    wrong: str

    def __str__(self) -> str:
        same = _same(self.expected, self.told)
        lines = [f"{self.who} {self.wrong} (- direct, + through the proxy)"]
        lines += [f"      {one}" for one in self.told[:same][-10:]]
        lines += [f"    - {one}" for one in self.expected[same:][:10]]
        lines += [f"    + {one}" for one in self.told[same:][:10]]
        return "\n".join(line[:200] for line in lines)


def _same(expected: list[str], told: list[str]) -> int:
    """Return the length of the common prefix."""
    both = zip(expected, told, strict=False)
    differ = (at for at, (one, other) in enumerate(both) if one != other)
    return next(differ, min(len(expected), len(told)))


class Void(Exception):
    """The rest of a session can't be compared.  The text names the cause."""


class Bystander:
    """A client that asks while others are at work.  It may have to queue, and gets a server the moment it is free."""

    REQUESTS = (query(texts.BYSTANDER), extended(texts.BYSTANDER))

    def __init__(self, proxied: Proxied, answers: list[list[str]]) -> None:
        self._proxied = proxied
        self._requests = cycle(zip(self.REQUESTS, answers, strict=True))
        self._expected: list[str] = []

    def ask(self) -> None:
        request, answer = next(self._requests)
        self._proxied.wire.send(request)
        self._expected += answer

    def hear(self) -> Parted | None:
        """Read the outstanding answers.  A server must be free."""
        wrong = describe_failure(lambda: self._proxied.hear_up_to(self._expected))
        if self._proxied.heard == self._expected:
            return None
        return Parted("the bystander", self._expected, self._proxied.heard, wrong or "was told something else")


def describe_failure(talk: Callable[[], None]) -> str:
    """Call `talk`.  Say how its connection failed, or return ""."""
    try:
        talk()
    except TimeoutError:
        return "waits for ever"
    except ConnectionError:
        return "was sent away"
    return ""


@dataclass
class Pair:
    """One client's direct connection, and its connection through the proxy."""

    direct: Direct
    proxied: Proxied
    keeps: bool = False
    is_between: bool = True
    """Whether the client has no extended-protocol group open."""

    def say(self, turn: tuple[Said, ...], bystander: Bystander) -> None:
        """Send a turn to PostgreSQL and then to the proxy, and read the answers.

        Raises `Void` if PostgreSQL disconnects.  Raises TimeoutError or ConnectionError if the
        proxy is silent or disconnects.
        """
        try:
            self.direct.wire.send(*pieces(turn))
            self.direct.hear_all()
        except ConnectionError as error:
            raise Void("PostgreSQL") from error
        send_parts(self.proxied.wire.socket, pieces(turn))
        if any(said.is_crowded for said in turn):
            bystander.ask()
        self.proxied.hear_up_to(self.direct.heard)
        self.keeps |= any(said.pins for said in turn)
        ends = [said for said in turn if said.raw[:1] not in b"Hdcf"]
        if ends:
            self.is_between = ends[-1].raw[:1] in b"QSF"
        if self.is_answered and any(said.cancels_late for said in turn):
            # PostgreSQL ignores it, so the direct connection needs none.
            self.proxied.cancel()

    def end(self) -> None:
        """End the work in progress on both connections, and read the remaining answers.

        Raises TimeoutError or ConnectionError.
        """
        self.direct.wire.send(ENDING)
        self.direct.hear_out("over")
        self.proxied.wire.send(ENDING)
        self.proxied.hear_out("over")
        self.is_between = True

    @property
    def is_answered(self) -> bool:
        return self.is_between and any(last[0] == "Z" for last in self.direct.heard[-1:])

    @property
    def needs_server(self) -> bool:
        return self.keeps or not (self.is_between and self.direct.is_ready)

    def difference(self) -> str:
        """Describe how the proxy's answers differ from PostgreSQL's, or return ""."""
        if self.proxied.heard != self.direct.heard[: len(self.proxied.heard)]:
            return "was told something else"
        if len(self.proxied.heard) < len(self.direct.heard):
            return "was not told everything"
        return ""

    @property
    def is_known(self) -> bool:
        """Whether the difference is a documented one (contributing/proxy-pitfalls.md, 9).

        A server parses nothing in a failed transaction.  So it refuses a statement that the proxy
        has not yet prepared on that connection.
        """
        same = _same(self.direct.heard, self.proxied.heard)
        states = [heard for heard in self.direct.heard[:same] if heard[0] == "Z"]
        told = self.proxied.heard[same:]
        return states[-1:] == ["Z b'E'"] and bool(told) and told[0].startswith("E ERROR 25P02")

    def close(self) -> None:
        for talk in (self.direct, self.proxied):
            talk.close()


class Scene:
    """A server with the proxy in front of it."""

    def __init__(self, stage: Stage, console: Console, link: SlowLink, inspectors: list[Wire]) -> None:
        """`inspectors` are direct connections to the two databases."""
        self.stage = stage
        self.console = console
        self.link = link
        self.counts: Counter[str] = Counter()
        self.played: list[tuple[Said, ...]] = []
        """The turns of the last session, as far as it got."""
        self._inspectors = inspectors
        file = stage.base / f".s.PGSQL.{stage.server.port}"
        self._connect_directly = partial(Direct, file, inspectors[0], database="direct")
        self._for_bystander = [self._answer(request) for request in Bystander.REQUESTS]
        self._run_in_both(f"PREPARE stored AS {STORED} ORDER BY 1, 3, 4")

    def _answer(self, request: bytes) -> list[str]:
        with closing(self._connect_directly()) as direct:
            direct.wire.send(request)
            direct.hear_all()
            return direct.heard

    def _run_in_both(self, sql: str) -> list[list[str]]:
        for wire in self._inspectors:
            wire.send(query(sql))
        answers = [wire.until_ready() for wire in self._inspectors]
        assert all("E" not in dict(answer) for answer in answers), answers
        return [words(answer) for answer in answers]

    def reset(self) -> None:
        """End the servers of the last session, and delete its rows.  So each seed can be played alone."""
        eventually("only the console is left", lambda: len(self.console("SHOW CLIENTS")) == 1)
        old = self.link.open.copy()
        self.console("RECONNECT")
        eventually("the proxy closes its servers", lambda: self._are_closed(old))
        self._run_in_both(CLEAN)
        if self.counts["sessions"] % 100 == 99:
            self._run_in_both("VACUUM")

    def _are_closed(self, connections: set[socket]) -> bool:
        # After a fault, a backend may still wait for its cancel.
        self._inspectors[0].ask(query(END_STALLS))
        return connections.isdisjoint(self.link.open)

    def play(self, session: Session, patience_s: float = WAIT_S) -> Parted | None:
        """Play the session.  Return the first difference, or None if there is none."""
        self.link.seed = session.link_seed
        self.reset()
        self.counts["sessions"] += 1
        self.played = []
        connect = partial(Proxied, self.stage.proxy.port, patience_s, database=f"servers_{session.servers}")
        with ExitStack() as stack, (self.stage.proxy.base / "log").open(errors="replace") as log:
            log.seek(0, os.SEEK_END)
            bystander = Bystander(stack.enter_context(closing(connect())), self._for_bystander)
            pairs = []
            for each in session.clients:
                settings = dict(each.came_with)
                direct = stack.enter_context(closing(self._connect_directly(**settings)))
                pairs.append(Pair(direct, stack.enter_context(closing(connect(**settings)))))
            try:
                parted = self._play_turns(session, pairs, bystander)
            except Void as void:
                self.counts[f"sessions cut short by {void}"] += 1
                parted = None
            self.counts["cancels"] += sum(pair.proxied.cancels for pair in pairs)
            complaints = COMPLAINT.findall(log.read())
            return parted or (Parted("the proxy", [], complaints, "has logged a fault") if complaints else None)

    def _play_turns(self, session: Session, pairs: list[Pair], bystander: Bystander) -> Parted | None:
        for number, turn in _in_turn(session, pairs):
            pair = pairs[number]
            if not turn and session.clients[number].leaves:
                continue
            self.played += [turn] if turn else []
            wrong = describe_failure(partial(pair.say, turn, bystander) if turn else pair.end) or pair.difference()
            if wrong and pair.is_known:
                raise Void("a documented difference")
            if not wrong and not turn and pair.direct.settings != pair.proxied.settings:
                told, expected = pair.proxied.settings, pair.direct.settings
                wrong = f"takes these for its settings: {set(told.items()) ^ set(expected.items())}"
            if wrong:
                return Parted(f"client {number}", pair.direct.heard, pair.proxied.heard, wrong)
            if pair.is_answered:
                right, stored = self._run_in_both(f"EXECUTE stored({number})")
                if stored != right:
                    return Parted(f"client {number}", right, stored, "has stored other rows")
            self.counts.update(sequences=int(bool(turn)), messages=len(turn))
        return bystander.hear()


def _in_turn(session: Session, pairs: list[Pair]) -> Iterator[tuple[int, tuple[Said, ...]]]:
    """Yield the next client and its messages.  No messages means that the client ends.

    A client is postponed while other clients occupy all server connections.  The test has one
    thread, so a client that waited would wait forever.
    """
    left = [(turn[0].client, turn) for turn in turns(session.said)]
    left += [(client, ()) for client in range(len(pairs))]
    ended: set[int] = set()
    while left:
        busy = {number for number, pair in enumerate(pairs) if pair.needs_server} - ended
        has_room = len(busy) < session.servers
        at = next(at for at, (client, _) in enumerate(left) if has_room or client in busy)
        client, turn = left.pop(at)
        yield client, turn
        if not turn:
            ended.add(client)
            pairs[client].close()


@contextmanager
def scene(bin_dir: Path = BIN) -> Iterator[Scene]:
    """Start them as a cluster has them: with replay."""
    pools = {
        f"{prefix}_{size}": {"pool_mode": "transaction", "pool_size": size, "dbname": database}
        for prefix, database in (("servers", "proxied"), ("migrated", "migrated"))
        for size in range(1, MOST_SERVERS + 1)
    }
    with (
        staged(replay="strict", databases=pools, max_prepared=MOST_PREPARED, bin_dir=bin_dir) as stage,
        ExitStack() as stack,
    ):
        stage.server.sql("CREATE DATABASE direct TEMPLATE postgres", "CREATE DATABASE migrated TEMPLATE postgres")
        with stage.server.connect(dbname="direct") as connection:
            connection.execute(texts.SCHEMA)
        # A copy keeps the OIDs of the tables, which RowDescription messages contain.
        stage.server.sql("CREATE DATABASE proxied TEMPLATE direct")
        port = stage.server.port
        link = stack.enter_context(closing(SlowLink(port)))
        stack.enter_context(reloaded(stage.proxy, nodes={"ams": {"host": HOST, "port": link.port}}))
        inspectors = [stack.enter_context(frames.client(port, database=name)) for name in ("direct", "proxied")]
        yield Scene(stage, stack.enter_context(stage.console()), link, inspectors)
