"""If the new proxy is slow to confirm a takeover, exactly one process serves each client."""

import os
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.errors import TakeOverFailed
from flightmode.proxy.process_takeover_protocol import TakeoverReceiver, TakeoverSender, listen_for_successor


@dataclass
class Rooms:
    """A fake data path that only records which clients it serves."""

    leaving: list[tuple[int, bytes]] = field(default_factory=list)
    serves: list[bytes] = field(default_factory=list)
    paused: list[bool] = field(default_factory=list)
    """The next answers of `is_paused`.  After the last one, it returns False."""

    def sockets(self) -> list[int]:
        return []

    def is_paused(self) -> bool:
        return self.paused.pop(0) if self.paused else False

    def give_away(self) -> None:
        """Do nothing: the clients are already in `leaving`."""

    def is_given_away(self) -> bool:
        return not self.leaving

    def parcel(self, within_s: float) -> tuple[int, bytes] | None:
        return self.leaving.pop(0) if self.leaving else None

    def adopt(self, socket: int, state: bytes, stays: bool = False) -> None:
        os.close(socket)
        self.serves.append(state)

    def keep(self, settings: str) -> None:
        """Do nothing: the real data path would accept clients again."""

    def cancel(self, client: int, secret: bytes) -> None:
        raise AssertionError("nobody cancels here")


@pytest.fixture
def ends() -> Iterator[tuple[socket.socket, socket.socket]]:
    old, new = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with old, new:
        yield old, new


def _leaving(state: bytes) -> Rooms:
    return Rooms([(os.open(os.devnull, os.O_RDONLY), state)])


def _check(state: bytes) -> None:
    assert state


def test_an_heir_that_wakes_after_it_was_given_up_serves_nobody_twice(
    ends: tuple[socket.socket, socket.socket],
) -> None:
    old, new = _leaving(b"ann"), Rooms()
    giver, heir = TakeoverSender(ends[0], old, answer_within_s=0.05), TakeoverReceiver(ends[1], [])
    assert not giver.hand_over_clients(), "the heir sleeps"
    giver.resume_serving("")
    assert ends[1].recv(1) == b"Y"
    assert heir.adopt_all_clients(new, _check) == 0
    assert (old.serves, new.serves) == ([b"ann"], [])


def test_an_heir_that_answered_too_late_to_be_read_has_the_client(
    ends: tuple[socket.socket, socket.socket],
) -> None:
    old, new = _leaving(b"ann"), Rooms()
    giver, heir = TakeoverSender(ends[0], old, answer_within_s=0.05), TakeoverReceiver(ends[1], [])
    assert not giver.hand_over_clients()
    assert ends[1].recv(1) == b"Y"
    message, numbers, _, _ = socket.recv_fds(ends[1], 100, 1)
    assert heir._adopt_client(new, _check, numbers[0], message[1:])
    giver.resume_serving("")
    assert (old.serves, new.serves) == ([], [b"ann"])


@pytest.mark.parametrize("paused", [[True], [False, True]], ids=["before", "while it gets ready"])
def test_a_proxy_that_is_paused_gives_its_place_to_nobody_and_says_why(tmp_path: Path, paused: list[bool]) -> None:
    rooms = Rooms(paused=paused)
    offered: list[bool] = []

    def offer(listener: socket.socket) -> None:
        listener.setblocking(True)
        with listener.accept()[0] as link:
            offered.append(TakeoverSender(link, rooms).send_listening_sockets())

    with listen_for_successor(tmp_path) as listener:
        thread = threading.Thread(target=offer, args=(listener,))
        thread.start()
        with pytest.raises(TakeOverFailed, match="RESUME"):
            take_over(tmp_path)
        thread.join()
    assert offered == [False]


def take_over(run_dir: Path) -> None:
    heir = TakeoverReceiver.connect_to_old_proxy(run_dir)
    assert heir is not None
    with heir.link:
        heir.announce_ready()
