"""A login that one node's PostgreSQL refuses, and that the other nodes try on theirs (S10)."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.wal.lsn import Lsn

ANY_DATABASE: Final = ""


@dataclass(frozen=True, slots=True)
class LoginRefusal:
    """One unbroken series of refusals.  The value stays the same as long as the series lasts."""

    database: str
    sqlstate: str
    why: str
    since_s: float
    """By the refusing node's clock."""
    position: Lsn
    """That node's WAL position after the first refusal.  An `ALTER` that has caused it lies before."""


@dataclass(frozen=True, slots=True)
class LoginChecks:
    """What a node knows from its own logins."""

    refused: LoginRefusal | None = None
    refused_s: float = 0.0
    """When it was last refused."""
    accepted: tuple[LoginRefusal, ...] = ()
    """The logins that other nodes refuse, and that this node has accepted a moment ago."""


NO_LOGINS: Final = LoginChecks()
