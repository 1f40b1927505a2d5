"""Plays a session against PostgreSQL and through the proxy, and finds the first difference.

    with scene() as made:
        assert made.play(session) is None

Each client has a connection to each of two identical databases.  Its messages go to PostgreSQL
first.  When PostgreSQL has answered, they go through the proxy, which must give the same answers.
No two clients run at the same time, so a session is deterministic.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from tests.integration.proxy.alike.spoken import Said, Session, pieces, turns
from tests.integration.proxy.alike.talking import Direct, Proxied
from tests.integration.proxy.frames import SYNC, frame, query
from tests.integration.proxy.stage import Console, Stage, staged
from tests.wait import WAIT_S

MOST_SERVERS = 2
MOST_PREPARED = 4
"""The proxy's limit of prepared statements per server connection.

It is low, to cause evictions.
"""
TABLES = (
    "CREATE TABLE notes (who int, n int, said text, PRIMARY KEY (who, n))",
    "CREATE SCHEMA other",
    "CREATE TABLE other.notes (who int, n int, said text, PRIMARY KEY (who, n))",
    "CREATE ROLE limited",
    "GRANT ALL ON notes, other.notes TO limited",
    "GRANT USAGE ON SCHEMA other TO limited",
)
CLEAN = "DELETE FROM public.notes; DELETE FROM other.notes"
OVER = "SELECT 'over'"
# These messages end any COPY, extended-protocol group or transaction that is in progress.
ENDING = frame(b"f", b"it ends\0") + SYNC + query("ROLLBACK") + query(OVER)


@dataclass(frozen=True)
class Parted:
    """A point where the proxy answered a client differently than PostgreSQL."""

    client: int
    expected: list[str]
    told: list[str]
    wrong: str

    def __str__(self) -> str:
        same = _same(self.expected, self.told)
        lines = [
            f"client {self.client}: {self.wrong}",
            *(f"      {one}" for one in self.told[:same]),
        ]
        lines += [f"    - {one}" for one in self.expected[same:]]
        lines += [f"    + {one}" for one in self.told[same:]]
        return "\n".join(lines)


def _same(expected: list[str], told: list[str]) -> int:
    """Return the length of the common prefix."""
    both = zip(expected, told, strict=False)
    differ = (at for at, (one, other) in enumerate(both) if one != other)
    return next(differ, min(len(expected), len(told)))


class Void(Exception):
    """PostgreSQL itself has ended a connection: there is nothing to compare."""


@dataclass
class Pair:
    """One client's direct connection, and its connection through the proxy."""

    direct: Direct
    proxied: Proxied
    keeps: bool = False
    is_between: bool = True
    """Whether the client has no extended-protocol group open."""

    def say(self, turn: tuple[Said, ...]) -> None:
        """Send a turn to PostgreSQL and then to the proxy, and read the answers.

        Raises `Void` if PostgreSQL disconnects.  Raises TimeoutError or ConnectionError if the
        proxy is silent or disconnects.
        """
        try:
            for piece in pieces(turn):
                self.direct.wire.send(piece)
            self.direct.hear_all()
        except ConnectionError as error:
            raise Void from error
        for piece in pieces(turn):
            self.proxied.wire.send(piece)
        self.proxied.hear_up_to(self.direct.heard)
        self.keeps |= any(said.pins for said in turn)
        ends = [said for said in turn if said.raw[:1] not in b"Hdcf"]
        if ends:
            self.is_between = ends[-1].raw[:1] in b"QSF"

    def end(self) -> None:
        """End the work in progress on both connections, and read the remaining answers.

        Raises TimeoutError or ConnectionError.
        """
        self.direct.wire.send(ENDING)
        self.direct.hear_out("over")
        self.proxied.wire.send(ENDING)
        self.proxied.hear_out("over")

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
        """Whether the difference is a documented one (docs/development/proxy-pitfalls.md, 9).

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

    def __init__(self, stage: Stage, console: Console) -> None:
        self.stage = stage
        self.console = console
        self.voids = 0
        self._file = stage.base / f".s.PGSQL.{stage.server.port}"

    def play(self, session: Session, patience_s: float = WAIT_S) -> Parted | None:
        """Play the session.  Return the first difference, or None if there is none."""
        database = f"servers_{session.servers}"
        self.console(f"RECONNECT {database}")
        for each in ("direct", "proxied"):
            with self.stage.server.connect(dbname=each) as connection:
                connection.execute(CLEAN.encode())
        with ExitStack() as stack:
            pairs = []
            for client in session.clients:
                settings = dict(client.came_with)
                direct = Direct(self._file, database="direct", **settings)
                stack.callback(direct.close)
                port = self.stage.proxy.port
                proxied = Proxied(port, patience_s, database=database, **settings)
                stack.callback(proxied.close)
                pairs.append(Pair(direct, proxied))
            try:
                return _play(session, pairs)
            except Void:
                self.voids += 1
                return None


def _play(session: Session, pairs: list[Pair]) -> Parted | None:
    for client in _in_turn(session, pairs):
        number, turn = client
        pair = pairs[number]
        wrong = ""
        try:
            if turn:
                pair.say(turn)
            elif not session.clients[number].leaves:
                pair.end()
        except TimeoutError:
            wrong = "waits for ever"
        except ConnectionError:
            wrong = "was sent away"
        wrong = pair.difference() or wrong
        if wrong and pair.is_known:
            return None
        is_over = not turn and not session.clients[number].leaves
        if not wrong and is_over and pair.direct.settings != pair.proxied.settings:
            told, expected = pair.proxied.settings, pair.direct.settings
            wrong = f"takes these for its settings: {set(told.items()) ^ set(expected.items())}"
        if wrong:
            return Parted(number, pair.direct.heard, pair.proxied.heard, wrong)
    return None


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
def scene() -> Iterator[Scene]:
    pools = {
        f"servers_{size}": {"pool_mode": "transaction", "pool_size": size, "dbname": "proxied"}
        for size in range(1, MOST_SERVERS + 1)
    }
    with staged(databases=pools, max_prepared=MOST_PREPARED) as stage:
        stage.server.sql("CREATE DATABASE direct")
        with stage.server.connect(dbname="direct") as connection:
            for statement in TABLES:
                connection.execute(statement.encode())
        # A copy keeps the OIDs of the tables, which RowDescription messages contain.
        stage.server.sql("CREATE DATABASE proxied TEMPLATE direct")
        with stage.console() as console:
            yield Scene(stage, console)
