"""What the proxies have confirmed about a planned stop of the primary.

The leader announces the stop in its member record.  Each proxy then holds new transactions, and
tells the leader so.  No acknowledged commit depends on this: it only spares clients an error.
"""

from dataclasses import dataclass
from typing import Final

PATH: Final = "/planned-stop"
SILENT_S: Final = 10.0
"""A planned stop does not wait for a proxy that has been silent for this long."""


@dataclass(frozen=True, slots=True)
class StopConfirmation:
    """A proxy's word that it starts no transaction on the primary."""

    process: str
    """The name that the proxy's process has in its reports."""
    term: int
    revision: int
    """etcd's revision at the read that showed the announcement."""
    idle: bool
    """Whether all of its transactions have ended."""


@dataclass(frozen=True, slots=True)
class StopAnnouncement:
    """The write to etcd that announced a planned stop."""

    term: int
    revision: int

    def is_confirmed_by(self, said: StopConfirmation | None) -> bool:
        """Whether the confirmation is about this stop, and not about an earlier one."""
        return said is not None and said.term == self.term and said.revision >= self.revision


@dataclass(frozen=True, slots=True)
class ProxyRoster:
    """The live proxies that the leader's API knows."""

    confirming: tuple[tuple[str, StopConfirmation | None], ...] = ()
    """For each process that confirms stops: its machine, and its last confirmation."""
    complete: bool = False
    """Whether there is no other live proxy.  Release 0.1 never confirms, for example."""

    def unconfirmed_machines(self, stop: StopAnnouncement) -> tuple[str, ...]:
        """Return the machines whose proxy is expected to confirm the stop, and has not yet."""
        return tuple(name for name, said in self.confirming if not stop.is_confirmed_by(said))

    def are_idle(self, stop: StopAnnouncement) -> bool:
        """Whether it is certain that no proxy has a transaction open, or will begin one."""
        words = [said for _, said in self.confirming]
        idle = all(said and said.idle and stop.is_confirmed_by(said) for said in words)
        return self.complete and bool(words) and idle
