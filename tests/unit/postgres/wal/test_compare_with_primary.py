"""When a standby asks its primary, and what it does with the answer (FM633)."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import SourceNotReady
from flightmode.model.postgres.postgres_state import WalReceiver, WalRetention
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.model.wal.wal_samples import SampleVerdict, WalSample
from flightmode.postgres.datadir.ahead_mark import AheadMark
from flightmode.postgres.system.nonblocking_reads import NonblockingReader
from flightmode.postgres.wal import compare_with_primary
from tests.unit.decide.views import STANDBY
from tests.unit.postgres.sample_node import CONFIG
from tests.unit.postgres.wal.read_samples_setup import SIZE, build_page

END = Lsn(2 * SIZE + 96)
LEADER = CONFIG.peers[0].name


class Standby:
    def __init__(self, data_dir: Path) -> None:
        self.config = replace(CONFIG, data_dir=data_dir, uid=os.getuid(), gid=os.getgid())
        self.segment = data_dir / "pg_wal" / "000000010000000000000002"
        self.segment.parent.mkdir()
        self.segment.write_bytes(build_page(2 * SIZE))
        self.verdict: SampleVerdict | None = SampleVerdict.SETTLED
        self.questions = 0
        self.restart_agent()

    def restart_agent(self) -> None:
        disk = NonblockingReader()
        self.comparison = compare_with_primary.WalComparison(self.config, disk, AheadMark(self.config, disk))

    async def answer(
        self, _config: object, _member: str, samples: tuple[WalSample, ...], _within_s: float
    ) -> dict[WalSample, SampleVerdict]:
        self.questions += 1
        if self.verdict is None:
            raise SourceNotReady("too many clients")
        return dict.fromkeys(samples, self.verdict)

    async def look(self, pid: int = 1) -> Lsn | None:
        seen = replace(STANDBY, history=TimelineHistory(1), replayed=END, retention=WalRetention(segment_bytes=SIZE))
        receiver = WalReceiver(True, "", END, 1, pid=pid)
        seen = await self.comparison.add_to_view(replace(seen, following=LEADER, receiver=receiver))
        if self.comparison._task is not None:
            await self.comparison._task
        return seen.ahead_until


@pytest.fixture
def standby(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Standby:
    node = Standby(tmp_path)
    monkeypatch.setattr(compare_with_primary, "fetch_verdicts", node.answer)
    monkeypatch.setattr(compare_with_primary, "_ASK_EVERY_S", 0)
    monkeypatch.setattr(compare_with_primary, "_STORE_EVERY_S", 600)
    monkeypatch.setattr("flightmode.postgres.system.nonblocking_reads.WITHIN_S", 60)
    return node


@pytest.mark.parametrize("verdict", [None, SampleVerdict.SETTLED, SampleVerdict.UNFLUSHED])
async def test_no_other_answer_marks_it_or_is_soon_repeated(standby: Standby, verdict: SampleVerdict | None) -> None:
    standby.verdict = verdict
    assert (await standby.look(), await standby.look(), standby.questions) == (None, None, 1)


async def test_a_new_connection_finds_a_loss_and_the_mark_lasts(standby: Standby) -> None:
    await standby.look()
    standby.verdict = SampleVerdict.LOST
    await standby.look(pid=2)
    assert not await standby.comparison.may_follow(LEADER)
    standby.restart_agent()
    assert await standby.look() == END


async def test_a_new_agent_finds_overwritten_wal(standby: Standby) -> None:
    await standby.look()
    standby.restart_agent()
    standby.segment.write_bytes(build_page(2 * SIZE).replace(b"x", b"y"))
    assert await standby.look() == END
