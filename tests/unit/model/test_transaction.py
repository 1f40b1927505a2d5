"""The IDs of transactions."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.model.wal.wal_transaction_summary import TransactionId


def test_an_id_names_the_timeline_on_which_its_record_was_written() -> None:
    history = TimelineHistory(4, (TimelineSwitch(1, Lsn(0x100)), TimelineSwitch(2, Lsn(0x2A0))))
    ids = [str(TransactionId.from_lsn(history, Lsn(each))) for each in (0xF8, 0x100, 0x2A0)]
    assert ids == ["1-F8", "2-100", "4-2A0"]
    assert TransactionId.parse(" 4-2a0\n") == TransactionId(4, Lsn(0x2A0))


@pytest.mark.parametrize("text", ["", "734", "0/1A3F12C8", "1-", "1-XYZ", "1-2-3"])
def test_other_text_is_no_id(text: str) -> None:
    with pytest.raises(RequestWrong, match="an ID looks like"):
        TransactionId.parse(text)
