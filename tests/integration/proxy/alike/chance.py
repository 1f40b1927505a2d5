"""Generates a random session from a seed."""

import struct
from dataclasses import replace
from random import Random

from tests.integration.proxy.alike import texts
from tests.integration.proxy.alike.spoken import Client, Said, Session
from tests.integration.proxy.frames import FLUSH, SYNC, bind, execute, frame, parse, query

STATEMENTS = ("", "", "s", "t", "u")
PORTALS = ("", "", "", "p", "c")
"""`c` is also the name of a cursor in `texts`."""
INT4_DIVIDE, LO_READ = 154, 954
"""OIDs for FunctionCall.  A call of any function but those for large objects pins the client."""


def session(seed: int) -> Session:
    dice = Random(seed)
    clients = [_client(dice) for _ in range(dice.randint(1, 3))]
    servers = dice.randint(1, 2)
    # A pinned client would block the others, unless there is a second server connection.
    keeper = dice.randrange(len(clients)) if dice.random() < 0.3 and servers > 1 else None
    if len(clients) == 1 and dice.random() < 0.3:
        keeper = 0
    speakers = [Speaker(dice, number, client, keeps=number == keeper) for number, client in enumerate(clients)]
    said: list[Said] = []
    for _ in range(dice.randint(2, 80)):
        said += dice.choice(speakers).turn()
    return Session(tuple(clients), servers, tuple(said), link_seed=dice.choice((0, seed)))


def _client(dice: Random) -> Client:
    if dice.random() < 0.7:
        return Client()
    came_with = dice.sample(texts.CAME_WITH, dice.randint(0, 2))
    return Client(tuple(came_with), leaves=dice.random() < 0.3)


class Speaker:
    """Generates the random messages of one client."""

    def __init__(self, dice: Random, number: int, client: Client, *, keeps: bool) -> None:
        self.dice = dice
        self.number = number
        self.keeps = keeps
        self.came_with_settings = bool(client.came_with)
        self.is_ordinary = not keeps and dice.random() < 0.4
        """Whether it only sends what applications do all day.  The proxy has its shortcuts for such clients."""
        self.batched: set[str] = set()
        self.flush_rate = dice.choice((0, 0.15, 0.6))

    def turn(self) -> list[Said]:
        """Return the messages that the client sends before it waits for the answers."""
        said: list[Said] = []
        for _ in range(self.dice.choice((1, 1, 1, 1, 2) if self.is_ordinary else (1, 1, 1, 2, 3, 6))):
            kinds = (self.lone, self.batch, self.block, self.copy_in, self.simple, self.group, self.call, self.reset)
            weights = (10, 6, 3, 1, 0, 0, 0, 0) if self.is_ordinary else (2, 3, 2, 4, 16, 24, 2, 3)
            said += self.dice.choices(kinds, weights)[0]()
            if self.dice.random() < self.flush_rate:
                said.append(self._says("Flush", FLUSH))
        for _ in range(self.dice.choice((0, 0, 0, 0, 1, 1, 2, 5))):
            at = self.dice.randrange(len(said))
            cut = self.dice.choice((0, self.dice.randrange(len(said[at].raw))))
            said[at] = replace(said[at], cuts=tuple(sorted({cut, *said[at].cuts})))
        is_crowded, cancels_late = self.dice.random() < 0.25, self.dice.random() < 0.02
        said[-1] = replace(said[-1], waits=True, is_crowded=is_crowded, cancels_late=cancels_late)
        return said

    def _says(self, words: str, raw: bytes) -> Said:
        return Said(self.number, words, raw, pins=self.keeps)

    def _prepared(self) -> str:
        """Draw a statement to prepare, but no FETCH and no long row.

        PostgreSQL 15 crashes when it describes a FETCH whose cursor is gone.  And it sends part of
        a long row before the client asks for it.
        """
        if self.dice.random() < 0.05:
            return texts.DEALLOCATE.format(name=self.dice.choice(STATEMENTS[2:]))
        while (text := self._text()).startswith(("FETCH", "SELECT repeat")):
            continue
        return text

    def _text(self) -> str:
        kinds = [texts.READS, texts.WRITES, texts.ERRORS, texts.TRANSACTIONS, texts.SETTINGS, texts.STALLS]
        weights = [6, 5, 2, 4, 3, 0.3]
        if not self.came_with_settings:
            kinds.append(texts.RESETS)
            weights.append(1)
        if self.keeps:
            kinds.append(texts.PINS)
            weights.append(5)
        text = self.dice.choice(self.dice.choices(kinds, weights)[0])
        return text.format(who=self.number)

    # ------------------------------------------------------------------ by a query

    def simple(self) -> list[Said]:
        count = self.dice.choice((0, 1, 1, 1, 1, 1, 1, 2, 3))
        sql = "; ".join(self._text() for _ in range(count))
        if count == 0:
            sql = texts.DEALLOCATE.format(name=self.dice.choice(STATEMENTS[2:]))
        return [self._says(f"Query {sql!r}", query(sql))]

    def reset(self) -> list[Said]:
        """Return a RESET or a DISCARD, after a Sync and a ROLLBACK that end any transaction."""
        sql = self.dice.choice(texts.RESETS)
        end = [self._says("Sync", SYNC), self._says("Query 'ROLLBACK'", query("ROLLBACK"))]
        return [*end, self._says(f"Query {sql!r}", query(sql))]

    def lone(self, text: str = "") -> list[Said]:
        """Return one whole request, in either protocol."""
        sql = (text or self.dice.choice(texts.READS + texts.WRITES + texts.STALLS[1:])).format(who=self.number)
        if self.dice.random() < 0.5:
            return [self._says(f"Query {sql!r}", query(sql))]
        return [self._parse("", sql), self._bind("", "", ()), self._execute(""), self._says("Sync", SYNC)]

    def block(self) -> list[Said]:
        """Return a transaction from BEGIN to COMMIT.  The client awaits most of its answers."""
        said: list[Said] = []
        for text in ("BEGIN", *[""] * self.dice.randint(0, 3), "COMMIT"):
            said += self.lone(text)
            said[-1] = replace(said[-1], waits=self.dice.random() < 0.7)
        return said

    def call(self) -> list[Said]:
        divisor = self.dice.choice(("0", "4"))
        arguments = b"".join(struct.pack("!I", len(one)) + one.encode() for one in ("8", divisor))
        number = INT4_DIVIDE if self.keeps else LO_READ
        body = struct.pack("!IHH", number, 0, 2) + arguments + bytes(2)
        return [self._says(f"FunctionCall {number} (8, {divisor})", frame(b"F", body))]

    # ------------------------------------------------------------------ by the extended protocol

    def group(self) -> list[Said]:
        """Return extended-protocol messages.

        Most groups are in a valid order and end with Sync.
        """
        said: list[Said] = []
        for _ in range(self.dice.choice((1, 1, 2, 3, 4))):
            said += self.dice.choice((self.whole, self.whole, self.whole, self.odd))()
            if self.dice.random() < 0.1:
                said.append(self._says("Flush", FLUSH))
        end = self.dice.random()
        if end < 0.85:
            said.append(self._says("Sync", SYNC))
        elif end < 0.95:
            said.append(self._says("Flush", FLUSH))
        return said

    def batch(self) -> list[Said]:
        """Return one statement that runs with several values, some of them long."""
        name = self.dice.choice(STATEMENTS)
        said = []
        if name not in self.batched or self.dice.random() < 0.3:
            said = [self._close("S", name)] if name else []
            said.append(self._parse(name, self.dice.choice(texts.BATCHES).format(who=self.number)))
        if name and self.is_ordinary:
            self.batched.add(name)
        for value in self.dice.choices(("a", "b", "long" * 5000), (10, 10, 1), k=self.dice.randint(1, 3)):
            if self.dice.random() < 0.15:
                said.append(self._says("Sync", SYNC))
            said += [self._bind(name, "", (value,)), self._describe("P", ""), self._execute("")]
        return [*said, self._says("Sync", SYNC)]

    def whole(self) -> list[Said]:
        """Return the messages that run one statement, from Parse (usually) to Execute."""
        name, portal = self.dice.choice(STATEMENTS), self.dice.choice(PORTALS)
        sql, values = self._prepared(), ()
        if self.dice.random() < 0.2:
            sql = self.dice.choice(texts.WITH_VALUE).format(who=self.number)
            values = (self.dice.choice(("0", "5")),)
        said = [self._parse(name, sql)] if self.dice.random() < 0.8 else []
        if name and self.dice.random() < 0.3:
            said.insert(0, self._close("S", name))
        if self.dice.random() < 0.2:
            said.append(self._describe("S", name))
        said.append(self._bind(name, portal, values))
        if self.dice.random() < 0.4:
            said.append(self._describe("P", portal))
        said += [self._execute(portal) for _ in range(self.dice.choice((1, 1, 1, 2)))]
        return said

    def odd(self) -> list[Said]:
        name, portal = self.dice.choice(STATEMENTS), self.dice.choice(PORTALS)
        # PostgreSQL 15 may crash if the unnamed portal runs after a failed query.  The portal
        # belongs to that query, and is partly cleaned up.
        known = self.dice.choice("pc")
        return [
            self.dice.choice(
                (
                    lambda: self._parse(name, self._prepared()),
                    lambda: self._bind(name, portal, ()),
                    lambda: self._describe("S", name),
                    lambda: self._describe("P", known),
                    lambda: self._execute(known),
                    lambda: self._close("S", name),
                    lambda: self._close("P", portal),
                    lambda: self._says("Sync", SYNC),
                )
            )()
        ]

    def _parse(self, name: str, sql: str) -> Said:
        return self._says(f"Parse {name!r} {sql!r}", parse(sql, name))

    def _bind(self, name: str, portal: str, values: tuple[str, ...]) -> Said:
        told = b"".join(struct.pack("!I", len(value)) + value.encode() for value in values)
        raw = bind(name, portal, struct.pack("!HH", 0, len(values)) + told + bytes(2))
        shown = [value if len(value) < 20 else f"{len(value)} bytes" for value in values]
        return self._says(f"Bind {name!r} to portal {portal!r} with {shown}", raw)

    def _describe(self, kind: str, name: str) -> Said:
        return self._says(f"Describe {kind} {name!r}", frame(b"D", f"{kind}{name}\0".encode()))

    def _close(self, kind: str, name: str) -> Said:
        return self._says(f"Close {kind} {name!r}", frame(b"C", f"{kind}{name}\0".encode()))

    def _execute(self, portal: str) -> Said:
        most = self.dice.choice((0, 0, 0, 1, 2))
        return self._says(f"Execute {portal!r}, at most {most} rows", execute(most, portal))

    # ------------------------------------------------------------------ rows of a COPY

    def copy_in(self) -> list[Said]:
        """Return a COPY FROM STDIN with its rows.

        Only Flush and Sync come between the rows, because other messages would end the connection.
        """
        sql = "COPY notes (who, n) FROM STDIN"
        if is_query := self.dice.random() < 0.5:
            said = [self._says(f"Query {sql!r}", query(sql))]
        else:
            said = [self._parse("", sql), self._bind("", "", ()), self._execute("")]
        may_sync = not is_query
        for _ in range(self.dice.randint(0, 4)):
            row = self.dice.choice((f"{self.number}\t{self.dice.randint(20, 30)}\n", "wrong\n"))
            if self.dice.random() < 0.2:
                said.append(self._says("Flush", FLUSH))
            if may_sync and self.dice.random() < 0.5:
                said.append(self._says("Sync", SYNC))
            # COPY ignores a Sync, but not after a bad row.  A client that pipelines can't know
            # which case it is, so no Sync comes between rows.
            may_sync = False
            said.append(self._says(f"CopyData {row!r}", frame(b"d", row.encode())))
        if self.dice.random() < 0.7:
            said.append(self._says("CopyDone", frame(b"c")))
        else:
            said.append(self._says("CopyFail", frame(b"f", b"given up\0")))
        return said if is_query else [*said, self._says("Sync", SYNC)]
