"""What the clients of one session say, in its order: to be played, shrunk and read."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Said:
    """One message of one client."""

    client: int
    words: str
    raw: bytes
    waits: bool = False
    """For all that PostgreSQL answers up to here, before anybody says more."""
    cut: int = 0
    """The offset at which the message is split, and the rest is sent separately."""
    pins: bool = False
    """From here on the client keeps its server."""


@dataclass(frozen=True, slots=True)
class Client:
    came_with: tuple[tuple[str, str], ...] = ()
    """Settings of its start-up packet."""
    leaves: bool = False
    """In the middle of whatever is under way, without a word."""


@dataclass(frozen=True, slots=True)
class Session:
    clients: tuple[Client, ...]
    servers: int
    """Which all of them share."""
    said: tuple[Said, ...]

    def __str__(self) -> str:
        """For a person, and short enough to be made a test of."""
        lines = [f"{len(self.clients)} clients share {self.servers} servers"]
        for number, client in enumerate(self.clients):
            if client != Client():
                lines.append(f"client {number} came with {client.came_with}")
                lines[-1] += ", and leaves without a word" if client.leaves else ""
        for turn in turns(self.said):
            lines.append(f"client {turn[0].client}:")
            lines += [f"    {said.words}" + _cut(said) for said in turn]
        return "\n".join(lines)


def _cut(said: Said) -> str:
    return f"   (in two pieces, after {said.cut} bytes)" if said.cut else ""


def turns(said: Sequence[Said]) -> Iterator[tuple[Said, ...]]:
    """What is sent at once: up to where its client waits, or another one speaks."""
    turn: list[Said] = []
    for one in said:
        if turn and (turn[-1].waits or turn[-1].client != one.client):
            yield tuple(turn)
            turn = []
        turn.append(one)
    if turn:
        yield tuple(turn)


def pieces(turn: Sequence[Said]) -> Iterator[bytes]:
    """The stream of a turn, cut where the dice have said so."""
    piece = b""
    for said in turn:
        if said.cut:
            yield piece + said.raw[: said.cut]
            piece = b""
        piece += said.raw[said.cut :]
    yield piece
