"""Logical replication consumers: the slots that record each consumer's position."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.wal.lsn import Lsn

SLOTS_DUTY: Final = "slots"
"""The duty that publishes `ConsumersReport` and a `SlotsReport`."""


@dataclass(frozen=True, slots=True)
class LogicalSlot:
    """One logical replication slot (pg_replication_slots)."""

    name: str
    database: str
    plugin: str
    active: bool
    """Its consumer is connected."""
    restart: Lsn
    """The slot needs the WAL from this LSN on."""
    confirmed: Lsn
    """The consumer has confirmed all changes up to this LSN."""
    catalog_xmin: int
    """The slot needs the system catalogs as this transaction saw them."""
    lost: bool = False
    """The WAL that the slot needs was removed, so the slot is unusable."""


@dataclass(frozen=True, slots=True)
class ConsumersReport:
    """A node's report on its logical slots. The stewards keep it at `slots/<node>`."""

    node: str
    wall_s: float
    term: int
    slots: tuple[LogicalSlot, ...] = ()
    """On the leader, all logical slots.  On a standby, those that would survive its promotion, as
    of its last check."""
    unlogged: tuple[str, ...] = ()
    """The databases with unlogged tables, which standbys lack.  Only the leader reports them."""


@dataclass(frozen=True, slots=True)
class SlotsReport:
    """The names of the leader's logical slots, by which the next leader learns what it lacks."""

    term: int
    names: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    """The slots that did not survive a change of leader, and that nobody has created again."""
    lost_wall_s: float = 0.0
