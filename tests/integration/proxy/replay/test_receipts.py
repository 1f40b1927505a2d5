"""What the proxy's sessions add to the WAL, and so to the backups."""

import subprocess

import pytest

from bench.harness.postgres_servers import BIN
from tests.integration.proxy.frames import extended, query
from tests.integration.proxy.replay.rig import ORDER, READ_ORDERS, Rig, say

pytestmark = [pytest.mark.integration, pytest.mark.slow]

POSITION = "SELECT pg_current_wal_flush_lsn()"


def count_receipts(rig: Rig, *statements: str) -> int:
    start = rig.value(POSITION)
    with rig.wire() as wire:
        say(wire, *statements)
    rig.create(ORDER)
    dump = [BIN / "pg_waldump", "-p", rig.server.data, "-s", start, "-e", rig.value(POSITION)]
    return subprocess.check_output(dump, text=True).count("desc: NOOP")


@pytest.mark.parametrize(("mode", "receipts"), [("strict", 2), ("outcome", 2), ("off", 0)])
def test_only_a_commit_that_has_written_leaves_a_receipt(rig: Rig, mode: str, receipts: int) -> None:
    rig.start(replay=mode)
    assert count_receipts(rig, READ_ORDERS, "BEGIN", READ_ORDERS, "COMMIT", "BEGIN", ORDER, "ROLLBACK") == 0
    assert count_receipts(rig, ORDER, "BEGIN", ORDER, ORDER, "COMMIT") == receipts


@pytest.mark.parametrize("setting", ["local_preload_libraries = ''", "flightmode.receipts = off"])
def test_the_settings_of_a_role_do_not_turn_receipts_off(rig: Rig, setting: str) -> None:
    rig.server.sql(f"ALTER ROLE app SET {setting}")
    assert count_receipts(rig, ORDER) == 1


def test_no_value_of_an_answer_is_in_the_wal(rig: Rig) -> None:
    write = "INSERT INTO orders (item) VALUES ('stored value') RETURNING upper(item) AS only_in_the_answer"
    with rig.wire() as wire:
        for ask in (query, extended) * 2:
            assert "STORED VALUE" in wire.ask(ask(write))
    wal = b"".join(each.read_bytes() for each in (rig.server.data / "pg_wal").glob("0*"))
    assert [each in wal for each in (b"stored value", b"STORED VALUE", b"only_in_the_answer")] == [True, False, False]
