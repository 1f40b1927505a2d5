"""The data types of a session: its clients, and their messages in order."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Said:
    """One message of one client."""

    client: int
    words: str
    raw: bytes
    waits: bool = False
    """Whether the client reads all answers after this message, before any client sends more."""
    cut: int = 0
    """The offset at which the message is split, and the rest is sent separately."""
    pins: bool = False
    """Whether the client counts as pinned to its server connection from this message on."""


@dataclass(frozen=True, slots=True)
class Client:
    came_with: tuple[tuple[str, str], ...] = ()
    """The settings in the client's startup packet."""
    leaves: bool = False
    """Whether the client disconnects abruptly, without ending the work in progress."""


@dataclass(frozen=True, slots=True)
class Session:
    clients: tuple[Client, ...]
    servers: int
    """The number of server connections that the clients share."""
    said: tuple[Said, ...]

    def __str__(self) -> str:
        """Describe the session briefly, so that a developer can turn it into a test."""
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
    """Split the messages into turns.  A turn ends when its client waits or another one sends."""
    turn: list[Said] = []
    for one in said:
        if turn and (turn[-1].waits or turn[-1].client != one.client):
            yield tuple(turn)
            turn = []
        turn.append(one)
    if turn:
        yield tuple(turn)


def pieces(turn: Sequence[Said]) -> Iterator[bytes]:
    """Yield the bytes of a turn, split at each message's `cut`."""
    piece = b""
    for said in turn:
        if said.cut:
            yield piece + said.raw[: said.cut]
            piece = b""
        piece += said.raw[said.cut :]
    yield piece
