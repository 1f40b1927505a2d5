"""The data path of the proxy (rust/py).  Arguments and results are JSON text."""

from collections.abc import Sequence

class Proxy:
    """A running proxy, with threads of its own.  All methods raise RuntimeError after `stop`.

    `sockets`: descriptors that listen already, given away to it.  Raises ValueError for settings
    that make no sense (a list of users, a certificate), OSError when it can't listen,
    RuntimeError when the system gives it no thread.
    """

    def __new__(cls, settings: str, sockets: Sequence[int] = ()) -> Proxy: ...
    def topology(self, news: str) -> None:
        """Set the current primary and standbys.  Raises ValueError."""

    def reload(self, settings: str) -> None:
        """Apply new settings, also to connected clients.  After ValueError nothing has changed."""

    def command(self, order: str) -> str:
        """Carry out an order: {"command": "pause"}, resume, reconnect, kill (each with an optional
        "database"), or drain with "within_s"."""

    def stats(self) -> str:
        """Return the current statistics.  Takes less than a second."""

    def probe(self, login: str, within_s: float) -> str:
        """Log in to the primary as the pool of {"database": …, "user": …} would, and run one
        statement.  With `null`, only connect.  See `ProbeResult` in rust/proxy/src/probe.rs."""

    def events(self, within_s: float) -> str:
        """Return the events since the last call.  Waits up to `within_s` if there are none."""

    def sockets(self) -> list[int]:
        """Return copies of the listening sockets, which the caller owns.  Raises OSError."""

    def is_paused(self) -> bool:
        """Whether an operator has paused a database, or all of them."""

    def give_away(self) -> None:
        """Let nobody in any more, and hand every client over, each when it is between two
        transactions: `parcel`."""

    def is_given_away(self) -> bool:
        """Whether no client is left, except those that `parcel` returns."""

    def parcel(self, within_s: float) -> tuple[int, bytes] | None:
        """The next client to hand over: its socket, given away to the caller, and what is known
        of it, with what proves it to its servers; waits up to `within_s` for it."""

    def adopt(self, socket: int, state: bytes, stays: bool = False) -> None:
        """Serve a client of another process; the socket is given away to it.  `stays`: it is not
        handed over again.  Raises ValueError."""

    def keep(self, settings: str) -> None:
        """Stop handing clients over, and listen again.  Raises OSError."""

    def cancel(self, client: int, secret: bytes) -> None:
        """Cancel what the client with this key runs."""

    def stop(self, grace_s: float = 0.0) -> None:
        """Let clients leave between transactions for `grace_s`, then close; may be repeated.

        Topology updates still apply until then, because a client may wait for a primary."""

def check(settings: str) -> None:
    """Raise ValueError, with the place, when these settings can't be read."""

def check_parcel(state: bytes) -> None:
    """Raise ValueError when this is no client that could be adopted."""

def log_to_stderr(level: str) -> None:
    """Write what happens to standard error, one JSON object a line."""
