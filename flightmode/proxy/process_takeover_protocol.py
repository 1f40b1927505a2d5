"""The protocol by which a proxy hands its clients to a new process, without dropping any.

The running proxy listens on a Unix socket.  A successor (the heir) connects, gets copies of the
listening sockets, and says when it is ready.  It then gets each client with its session state,
between two transactions.  The messages (SOCK_SEQPACKET, so each arrives in one piece):

    L  the listening sockets, as descriptors             to the heir
    P  paused by an operator: no takeover                to the heir, instead of L or Y
    G  go: the heir is serving                           from the heir
    Y  yours: the old proxy accepts no more clients      to the heir
    m  part of a client's state; e the last, and socket  to the heir
    A  adopted; R refused, so the client stays           from the heir, for each client
    C  a cancel request for a client that it lacks       from the heir
    D  done: no client is left                           to the heir

Only one process serves a client at a time.  The heir starts after it has sent `A`, and a client
without an answer stays where it was.  A client's state includes its credentials for the servers,
so the peer must be the same user or root.

A paused proxy refuses the takeover.  The heir would admit clients to a database that must be left
alone, and a RESUME there would not reach the clients that wait here.
"""

import contextlib
import json
import os
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import structlog

from flightmode.errors import TakeOverFailed

_log = structlog.get_logger("proxy.takeover")

PART_BYTES = 60_000
"""The size of one message, small enough for any Unix socket."""
ANSWER_WITHIN_S = 10.0
READY_WITHIN_S = 120.0
"""The heir must first find the primary."""
_RESUME = 'psql "host=/run/flightmode/console port=6432 user=anybody dbname=flightmode" -c RESUME'
_POLL_S = 0.05
_MOST_SOCKETS = 128


class DataPath(Protocol):
    """The part of `_native.Proxy` that a takeover uses."""

    def sockets(self) -> list[int]: ...
    def is_paused(self) -> bool: ...
    def give_away(self) -> None: ...
    def is_given_away(self) -> bool: ...
    def parcel(self, within_s: float) -> tuple[int, bytes] | None: ...
    def adopt(self, socket: int, state: bytes, stays: bool = False) -> None: ...
    def keep(self, settings: str) -> None: ...
    def cancel(self, client: int, secret: bytes) -> None: ...


def takeover_socket_path(run_dir: Path) -> Path:
    """Return the path of the socket on which the running proxy offers a takeover."""
    return run_dir / "proxy-takeover.sock"


def listen_for_successor(run_dir: Path) -> socket.socket:
    """Listen for heirs.  Raises OSError."""
    path = takeover_socket_path(run_dir)
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    before = os.umask(0o177)
    try:
        listener.bind(str(path))
    finally:
        os.umask(before)
    listener.listen(4)
    listener.setblocking(False)
    return listener


def peer_pid_and_uid(link: socket.socket) -> tuple[int, int]:
    """Return the pid and the uid of the peer."""
    packed = link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    pid, uid, _ = struct.unpack("3i", packed)
    return pid, uid


def is_trusted_peer(link: socket.socket) -> bool:
    """Whether the peer is root or our own user, and so may have the clients' credentials."""
    return peer_pid_and_uid(link)[1] in (0, os.geteuid())


# ------------------------------------------------------------------------------ the old one


@dataclass
class TakeoverSender:
    """The old proxy's side of one takeover.  It blocks, so it needs its own thread."""

    link: socket.socket
    data_path: DataPath
    answer_within_s: float = ANSWER_WITHIN_S
    """The timeout for each client.  An heir that takes longer counts as gone."""
    inherits: Callable[[], bool] = lambda: False
    """Whether clients may still arrive from the previous proxy.  We must stay to pass them on: if
    we ended, that proxy would think its heir dead, and serve again."""
    given: int = 0
    unanswered: tuple[int, bytes] | None = None
    """A client that was sent, and that the heir has neither adopted nor refused yet."""

    def send_listening_sockets(self) -> bool:
        """Send the listening sockets, and return whether the heir is ready.

        If not, nothing changed.
        """
        sockets = self.data_path.sockets()
        try:
            self.link.settimeout(READY_WITHIN_S)
            if self._refuse_if_paused():
                return False
            socket.send_fds(self.link, [b"L"], sockets)
            # Check again: somebody may have run PAUSE while the heir was starting.
            return self.link.recv(1) == b"G" and not self._refuse_if_paused()
        except OSError as wrong:
            _log.warning("lost the new proxy before it took over", why=str(wrong))
            return False
        finally:
            for number in sockets:
                os.close(number)

    def _refuse_if_paused(self) -> bool:
        """Whether a database is paused.  If so, tells the heir."""
        if not self.data_path.is_paused():
            return False
        _log.warning("a database is paused: no new proxy can take over until RESUME")
        self.link.send(b"P")
        return True

    def hand_over_clients(self) -> bool:
        """Hand over every client.  Returns False if the heir is gone: then call `keep`."""
        self.link.settimeout(self.answer_within_s)
        try:
            self.data_path.give_away()
            self.link.send(b"Y")
            is_over = False
            while not is_over:
                # Check this before emptying the queue, so that no client can arrive afterwards.
                is_over = not self.inherits() and self.data_path.is_given_away()
                while parcel := self.data_path.parcel(_POLL_S):
                    # A refused client stays here until it disconnects.
                    is_over = self._hand_over_client(parcel) and is_over
                    self._handle_forwarded_cancels()
                self._handle_forwarded_cancels()
            self.link.send(b"D")
        except OSError as wrong:
            _log.error("lost the new proxy while handing clients over", why=str(wrong))
            return False
        return True

    def _hand_over_client(self, parcel: tuple[int, bytes]) -> bool:
        """Send one client, and return whether the heir adopted it.  If not, serve it again."""
        self.unanswered = parcel
        is_adopted = self._send_client(*parcel)
        self.unanswered = None
        if is_adopted:
            os.close(parcel[0])
            self.given += 1
        else:
            self.data_path.adopt(*parcel, stays=True)
        return is_adopted

    def resume_serving(self, settings: str) -> None:
        """Listen again, and serve the remaining clients and those that were in transit."""
        self._shut_down_link()
        self.data_path.keep(settings)
        back = self.unanswered or self.data_path.parcel(0)
        while back is not None:
            self.data_path.adopt(*back)
            back = self.data_path.parcel(0)

    def _shut_down_link(self) -> None:
        """Shut the link down, and settle who has the last client.

        A stalled heir may still be alive.

        An answer that it sent before the shutdown counts.  Afterwards its sends fail (unix(7)), and
        it serves no client for which it could not send `A`.
        """
        with contextlib.suppress(OSError):
            self.link.shutdown(socket.SHUT_RDWR)
        while self.unanswered is not None and (message := self._read_final_message()):
            if message == b"A":
                os.close(self.unanswered[0])
                self.given += 1
                self.unanswered = None
            elif message == b"R":
                break
            else:
                self._cancel_client_query(message)

    def _read_final_message(self) -> bytes:
        try:
            return self.link.recv(PART_BYTES)
        except OSError:
            return b""

    def _send_client(self, number: int, state: bytes) -> bool:
        """Send one client, and return whether the heir adopted it.  After OSError it has not."""
        parts = [state[at : at + PART_BYTES] for at in range(0, len(state), PART_BYTES)]
        for part in parts[:-1]:
            self.link.send(b"m" + part)
        socket.send_fds(self.link, [b"e" + parts[-1]], [number])
        while True:
            answer = self.link.recv(PART_BYTES)
            if not answer:
                raise ConnectionResetError("the new proxy disconnected before it answered")
            if answer[:1] != b"C":
                return answer == b"A"
            self._cancel_client_query(answer)

    def _handle_forwarded_cancels(self) -> None:
        """Carry out the cancel requests that the heir has forwarded."""
        self.link.setblocking(False)
        try:
            while True:
                message = self.link.recv(PART_BYTES)
                if not message:
                    raise ConnectionResetError("the new proxy has disconnected")
                self._cancel_client_query(message)
        except BlockingIOError:
            return
        finally:
            self.link.settimeout(self.answer_within_s)

    def _cancel_client_query(self, message: bytes) -> None:
        told = json.loads(message[1:])
        self.data_path.cancel(told["client"], bytes(told["secret"]))


# ------------------------------------------------------------------------------ the new one


@dataclass
class TakeoverReceiver:
    """The new proxy's side of a takeover."""

    link: socket.socket
    sockets: list[int]
    """The descriptors of the listening sockets."""

    @classmethod
    def connect_to_old_proxy(cls, run_dir: Path) -> TakeoverReceiver | None:
        """Connect to the running proxy.  Returns None if there is none.  Raises TakeOverFailed."""
        link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        link.settimeout(ANSWER_WITHIN_S)
        try:
            link.connect(str(takeover_socket_path(run_dir)))
        except FileNotFoundError, ConnectionRefusedError:
            link.close()
            return None
        except OSError as wrong:
            link.close()
            raise TakeOverFailed(f"can't connect to the running proxy: {wrong}") from None
        try:
            kind, sockets, _, _ = socket.recv_fds(link, 16, _MOST_SOCKETS)
        except OSError as wrong:
            link.close()
            raise TakeOverFailed(f"the running proxy does not answer: {wrong}") from None
        if kind == b"P":
            link.close()
            raise _database_paused_error()
        if kind != b"L" or not is_trusted_peer(link):
            link.close()
            raise TakeOverFailed("the running proxy does not offer a takeover")
        return cls(link, sockets)

    def announce_ready(self) -> None:
        """Say that we serve, and wait until the old proxy stops accepting.

        Raises TakeOverFailed.
        """
        try:
            self.link.send(b"G")
            answer = self.link.recv(16)
        except OSError as wrong:
            raise TakeOverFailed(f"lost the connection to the old proxy: {wrong}") from None
        if answer == b"P":
            raise _database_paused_error()
        if answer != b"Y":
            raise TakeOverFailed("the old proxy did not hand over")

    def adopt_all_clients(self, data_path: DataPath, check: Callable[[bytes], None]) -> int:
        """Adopt clients until the old proxy has none left, and return their number.

        It blocks, so it needs its own thread.
        `check` raises ValueError for an invalid client state.
        """
        self.link.settimeout(None)
        count, state = 0, b""
        with self.link:
            while True:
                try:
                    message, numbers, _, _ = socket.recv_fds(self.link, PART_BYTES + 1, 1)
                except OSError:
                    return count
                state += message[1:]
                match message[:1]:
                    case b"e" if not numbers:
                        # This process has no free descriptor for the client.
                        _log.warning("a client stays with the old proxy", why="too many open files")
                        self.link.send(b"R")
                        state = b""
                    case b"e":
                        count += self._adopt_client(data_path, check, numbers[0], state)
                        state = b""
                    case b"m":
                        pass
                    case _:
                        return count

    def _adopt_client(self, data_path: DataPath, check: Callable[[bytes], None], number: int, state: bytes) -> bool:
        try:
            check(state)
        except ValueError as wrong:
            os.close(number)
            _log.warning("a client stays with the old proxy", why=str(wrong))
            self.link.send(b"R")
            return False
        # Serve the client only after sending `A`, which makes the old proxy forget it.
        try:
            self.link.send(b"A")
        except OSError:
            os.close(number)
            return False
        data_path.adopt(number, state)
        return True

    def forward_cancel(self, client: int, secret: list[int]) -> None:
        """Forward a cancel request for an unknown client, which may still be with the old proxy."""
        told = json.dumps({"client": client, "secret": secret})
        # If the old proxy has exited with its last client, there is nothing to cancel.
        with contextlib.suppress(OSError):
            self.link.send(b"C" + told.encode())


def _database_paused_error() -> TakeOverFailed:
    return TakeOverFailed(
        "a database is paused at the console of the running proxy, which keeps its clients "
        "until RESUME: run RESUME first",
        hint=_RESUME,
    )
