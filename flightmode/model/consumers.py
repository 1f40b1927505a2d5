"""Logical replication consumers: the slots that record each consumer's position."""

from dataclasses import dataclass

from flightmode.model.lsn import Lsn


@dataclass(frozen=True, slots=True)
class LogicalSlot:
    """One logical replication slot (pg_replication_slots)."""

    name: str
    database: str
    plugin: str
    active: bool
    """Its consumer is connected."""
    restart: Lsn
    """From there on it needs WAL."""
    confirmed: Lsn
    """Its consumer has all up to there."""
    catalog_xmin: int
    """It needs the system catalogs as that transaction saw them."""
    lost: bool = False
    """Its WAL is gone, and it is of no use any more."""


@dataclass(frozen=True, slots=True)
class Consumers:
    """What a node says of them, at `slots/<node>` of what the stewards write."""

    node: str
    wall_s: float
    term: int
    slots: tuple[LogicalSlot, ...] = ()
    """On the leader, all logical slots.  On a standby, those that would survive its promotion, as
    of its last check."""
    unlogged: tuple[str, ...] = ()
    """The databases with unlogged tables, which standbys lack.  Only the leader reports them."""
