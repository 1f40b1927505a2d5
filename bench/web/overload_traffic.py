"""Describes the traffic of `overload.py`: what a page does, and who asks for it."""

from dataclasses import dataclass, replace
from random import Random
from string import ascii_lowercase


@dataclass(frozen=True, slots=True)
class Work:
    """What the application does for one request."""

    wait_s: float = 0.0
    """It waits for another service, and holds a thread or a place in its pool."""
    compute_s: float = 0.0
    """It sleeps while it holds its process's one lock.  That stands for a computation, and leaves the CPU free."""
    burn_s: float = 0.0
    """It really computes."""
    stream_s: float = 0.0
    """The response begins at once, and lasts this long."""
    idle_s: float = 0.0
    """A long poll.  It holds a thread in gunicorn, and nothing in an asynchronous server."""
    query_s: float | None = None
    """How long its query takes.  0: an ordinary query.  None: it makes none."""
    stall_ends_wall_s: float = 0.0
    """It hangs until then."""

    @property
    def total_s(self) -> float:
        """How long it takes on an idle site."""
        return self.wait_s + self.compute_s + self.burn_s + self.stream_s + self.idle_s + (self.query_s or 0.0)


@dataclass(frozen=True, slots=True)
class Page:
    """In `path`, {number} and {word} differ from request to request."""

    path: str
    work: Work
    """The mean."""
    spread: float = 0.0
    """The sigma of the log-normal distribution of its times."""
    weight: float = 1.0
    method: str = "GET"

    def draw_path(self, random: Random) -> str:
        return self.path.format(number=random.randrange(10_000), word="".join(random.choices(ascii_lowercase, k=9)))

    def draw_work(self, random: Random) -> Work:
        factor = random.lognormvariate(-(self.spread**2) / 2, self.spread)
        work = self.work
        return replace(
            work, wait_s=work.wait_s * factor, compute_s=work.compute_s * factor, idle_s=work.idle_s * factor
        )


@dataclass(frozen=True, slots=True)
class Visitors:
    """They arrive at random.  Clients who waited for their answers would ask less during an outage, and so hide it."""

    pages: tuple[Page, ...]
    per_s: float
    addresses: int = 60
    patience_s: float = 10.0
    """Then a visitor hangs up."""
    attempts: int = 1
    """A visitor who has not been served asks again, `patience_s` after the last attempt began."""


@dataclass(frozen=True, slots=True)
class Repeaters:
    """Clients that each keep one request open."""

    page: Page
    clients: int
    addresses: int


@dataclass(frozen=True, slots=True)
class Chatters:
    """Socket.IO visitors who poll, and now and then send a message."""

    clients: int


type Clients = Visitors | Repeaters | Chatters
