"""The setup that `test_slot_copies.py` shares with other tests."""

from flightmode.model.postgres.logical_slots import LogicalSlot
from flightmode.model.wal.lsn import Lsn

SOURCE = LogicalSlot("shop", "app", "pgoutput", True, Lsn(50), Lsn(100), 700)
