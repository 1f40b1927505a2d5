"""The data types of a session: its clients, and their messages in order."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise


@dataclass(frozen=True, slots=True)
class Said:
    """One message of one client."""

    client: int
    words: str
    raw: bytes
    waits: bool = False
    """Whether the client reads all answers after this message, before any client sends more."""
    cuts: tuple[int, ...] = ()
    """The offsets in the message at which a new packet begins, in rising order."""
    is_crowded: bool = False
    """Whether a bystander asks for a server while this message's turn is under way."""
    cancels_late: bool = False
    """Whether the client sends a cancel request after its turn, if all of it is answered."""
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
    link_seed: int = 0
    """Chooses the cuts between the proxy and the server.  With 0 there are none."""

    def __str__(self) -> str:
        """Describe the session briefly, so that a developer can turn it into a test."""
        lines = [f"{len(self.clients)} clients share {self.servers} servers"]
        lines[0] += ", behind a slow link" if self.link_seed else ""
        for number, client in enumerate(self.clients):
            if client != Client():
                lines.append(f"client {number} came with {client.came_with}")
                lines[-1] += ", and leaves without a word" if client.leaves else ""
        for turn in turns(self.said):
            lines.append(f"client {turn[0].client}:")
            lines += [f"    {said.words}" + _remarks(said) for said in turn]
        return "\n".join(lines)


def _remarks(said: Said) -> str:
    remarks = {
        f"a new packet at the offsets {list(said.cuts)}": bool(said.cuts),
        "a bystander asks too": said.is_crowded,
        "a cancel request after the answers": said.cancels_late,
    }
    return "".join(f"   ({remark})" for remark, applies in remarks.items() if applies)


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


def pieces(turn: Sequence[Said]) -> list[bytes]:
    """Return the bytes of a turn, split at each message's `cuts`."""
    found = [b""]
    for said in turn:
        first, *others = (said.raw[begin:end] for begin, end in pairwise([0, *said.cuts, len(said.raw)]))
        found[-1] += first
        found += others
    return found
