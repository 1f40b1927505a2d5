"""Which WAL records count as a change of data."""

import pytest

from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.detect_idle_primary import WalChangeTracker

PROBE = ("LogicalMessage", 7, 'MESSAGE transactional, prefix "flightmode"; payload (0 bytes): ')
COMMIT = ("Transaction", 7, "COMMIT 2026-12-21 14:03:07.123456 UTC")
RUNNING = ("Standby", 0, "RUNNING_XACTS nextXid 8 latestCompletedXid 7 oldestRunningXid 8")


def dump(first: int, *records: tuple[str, int, str]) -> str:
    return "".join(
        f"rmgr: {manager:11} len (rec/tot):     34/    34, tx: {xid:10}, lsn: 0/{at:08X}, "
        f"prev 0/00000000, desc: {text}\n"
        for at, (manager, xid, text) in enumerate(records, first)
    )


def test_probes_change_nothing_also_if_a_look_falls_between_their_records() -> None:
    trail = WalChangeTracker(Lsn(1))
    assert trail.consume_waldump(dump(1, RUNNING, PROBE))
    assert trail.consume_waldump(dump(2, PROBE, COMMIT, RUNNING))
    assert trail.consume_waldump(dump(4, RUNNING))
    assert (trail.change, trail.start, trail.probes) == (1, 4, set())


@pytest.mark.parametrize(
    "record",
    [
        ("Heap", 8, "INSERT off 1 flags 0x00"),
        ("Transaction", 5, "COMMIT 2026-12-21 14:03:07.123456 UTC"),
        ("Transaction", 0, "COMMIT_PREPARED 5: 2026-12-21 14:03:07.123456 UTC"),
        ("LogicalMessage", 8, 'MESSAGE transactional, prefix "outbox"; payload (1 bytes): 41'),
    ],
)
def test_everything_else_of_a_transaction_is_a_change(record: tuple[str, int, str]) -> None:
    trail = WalChangeTracker(Lsn(1))
    assert trail.consume_waldump(dump(1, RUNNING, PROBE, record, COMMIT))
    assert trail.change == 3


def test_output_that_is_cut_off_or_unknown_proves_nothing() -> None:
    assert not WalChangeTracker(Lsn(1)).consume_waldump(dump(1, *[RUNNING] * 1000))
    assert not WalChangeTracker(Lsn(1)).consume_waldump("rmgr: in the words of a later version\n")
