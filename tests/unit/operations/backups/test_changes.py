"""Which IDs name a transaction of today's data."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.errors import NoSuchTransaction
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.model.wal.wal_transaction_summary import TransactionId
from flightmode.parts.undo.operations.find_wal_transactions import PrimaryWal
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition
from tests.unit.postgres.sample_node import CONFIG


@pytest.mark.parametrize("wanted", ["1-500", "1-600", "2-600", "3-400", "3-900"])
async def test_an_id_of_another_history_never_finds_the_transaction_at_its_place(wanted: str, tmp_path: Path) -> None:
    config = replace(CONFIG, socket_dir=tmp_path)
    written = WalWritePosition("7", Lsn(0x900), TimelineHistory(3, (TimelineSwitch(1, Lsn(0x500)),)), 1 << 20)
    with pytest.raises(NoSuchTransaction, match="not in the history of today's data"):
        await PrimaryWal(config, Mock(), written).find_transaction(TransactionId.parse(wanted))
