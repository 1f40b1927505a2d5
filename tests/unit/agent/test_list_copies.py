"""The survey of a leader that has booted never takes a witness that may have more WAL for one that has none."""

import os
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent import other_copies
from flightmode.agent.list_copies import list_copies
from flightmode.agent.other_copies import WitnessAndStorages
from flightmode.decide.recovery.survey import list_lacking
from flightmode.errors import WitnessWalUnavailable
from flightmode.model.backups.witness_wal import ListedLog
from flightmode.model.cluster.action import ListCopies
from flightmode.model.wal.copy_survey import WITNESS_COPY, CopySurvey
from flightmode.model.wal.longest_history import Copy, SilentCopy, build_node_copy
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.postgres.wal import add_to_standby

SEGMENT_BYTES = 1 << 20
OWN = build_node_copy("ams", TimelineHistory(1), Lsn(SEGMENT_BYTES + 8))
ORDER = ListCopies(3, "7", OWN, within_s=60.0)
NO_WAL = WitnessWalUnavailable("the witness has sent no WAL")


def build_local_wal() -> Mock:
    return Mock(read_local_copy=AsyncMock(return_value=(OWN, NOWHERE)))


@pytest.mark.parametrize(("damage", "lacking_from"), [(None, []), ("the fetch broke off", [WITNESS_COPY])])
async def test_a_fetch_that_breaks_off_beyond_the_own_end_shows_that_wal_is_lacking(
    damage: str | None, lacking_from: list[str]
) -> None:
    others = AsyncMock()
    others.survey.return_value = CopySurvey((SilentCopy(WITNESS_COPY, "it is gone"),), witness_damage=damage)
    survey = await list_copies(ORDER, build_local_wal(), others, None)
    answers = [copy for copy in survey.copies if isinstance(copy, Copy)]
    assert [piece.copy for piece in list_lacking(OWN, answers)] == lacking_from


@pytest.mark.parametrize(
    ("listing", "verdict"),
    [
        pytest.param(WitnessWalUnavailable("the connection was refused"), "silent", id="not started"),
        pytest.param(TimeoutError(), "silent", id="slow"),
        pytest.param([ListedLog(1, "7", 1, Lsn(0), Lsn(OWN.end + 1))], "longer", id="longer"),
        pytest.param([ListedLog(1, "7", 2, Lsn(0), Lsn(OWN.end - 1))], "longer", id="newer timeline"),
        pytest.param([ListedLog(1, "7", 1, Lsn(0), OWN.end)], "no more", id="equal"),
        pytest.param([ListedLog(1, "8", 1, Lsn(0), Lsn(OWN.end + 1))], "no more", id="another database"),
        pytest.param([], "no more", id="new"),
    ],
)
async def test_a_witness_that_gives_no_wal_is_judged_by_its_list_of_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listing: Exception | list[ListedLog], verdict: str
) -> None:
    monkeypatch.setattr(other_copies, "fetch_wal", AsyncMock(side_effect=NO_WAL))
    monkeypatch.setattr(other_copies, "list_logs", AsyncMock(side_effect=[listing]))
    monkeypatch.setattr(add_to_standby, "read_segment_bytes", AsyncMock(return_value=SEGMENT_BYTES))
    config = Mock(data_dir=tmp_path / "data", uid=os.getuid(), gid=os.getgid())
    others = WitnessAndStorages(lambda: config, ["wit"], tmp_path, {}, 0.0)
    _own, witness = (await list_copies(ORDER, build_local_wal(), others, None)).copies
    if isinstance(witness, SilentCopy):
        assert verdict == "silent"
    else:
        assert verdict == ("longer" if list_lacking(OWN, [witness]) else "no more")
