"""The setup that `test_tally.py` shares with other tests."""

AT = "2026-12-21 14:03:07.000000 UTC"
FILE = "blkref #0: rel 1663/5/16384 blk 0"


def line(manager: str, xid: int, words: str, lsn: int = 8) -> bytes:
    head = f"rmgr: {manager:11} len (rec/tot):     61/    61, tx: {xid:10}"
    return f"{head}, lsn: 0/{lsn:08X}, prev 0/00000000, desc: {words}\n".encode()
