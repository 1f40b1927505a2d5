"""A witness that returns with WAL which the leader's disk has lost is an alarm (S15)."""

import json
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.agent.failover_readiness_survey import ReadinessSurveyor
from flightmode.agent.witness_logs_ahead import WitnessTailReader
from flightmode.api.routes.build_status_response import encode_status
from flightmode.decide.older_witness_logs import list_log_tails
from flightmode.errors import WitnessWalUnavailable
from flightmode.model.backups.witness_wal import ListedLog, WalSendReport
from flightmode.model.cluster.cluster_state import TimelineSkip
from flightmode.model.cluster.failover_readiness_results import NodeReadiness
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from tests.unit.decide import views as v
from tests.unit.health.witness_wal_setup import NEAR, cluster, leader, status_of

HISTORY = TimelineHistory(3, (TimelineSwitch(1, Lsn(8000)),))
STATE = replace(v.SOLO, skips=(TimelineSkip(3, 0.0, is_start=True),))
LOG = ListedLog(4, STATE.system_identifier, 1, Lsn(0), Lsn(8104))


@pytest.mark.parametrize("history", [HISTORY, TimelineHistory(4, (*HISTORY.ancestors, TimelineSwitch(3, Lsn(9000))))])
@pytest.mark.parametrize("skips", [STATE.skips, (TimelineSkip(3, 0.0, is_start=False),), ()])
@pytest.mark.parametrize("has_record", [True, False])
async def test_only_a_whole_record_beyond_a_start_is_a_loss(
    history: TimelineHistory, skips: tuple[TimelineSkip, ...], has_record: bool
) -> None:
    logs = [replace(LOG, number=end, end=Lsn(end)) for end in (8000, 8192, 1 << 20)]
    check = AsyncMock(return_value=has_record)
    reader = WitnessTailReader(AsyncMock(return_value=[*logs, replace(LOG, system_identifier="old")]), check)
    view = v.leader(store=v.store(replace(STATE, skips=skips)), server=replace(v.PRIMARY, history=history))
    found = await reader.find_logs_ahead(replace(view, wal_report=WalSendReport(older_logs=1)))
    assert found == (logs[1:] if has_record and skips in (STATE.skips, ()) else [])
    assert [each.args for each in check.await_args_list] == [(each, 8000) for each in logs[1:]]


async def test_the_alarm_lasts_until_the_witness_answers_without_the_log(tmp_path: Path) -> None:
    answers = AsyncMock(side_effect=[[LOG], [LOG], WitnessWalUnavailable("away"), []])
    server = Mock(readiness=AsyncMock(return_value=NodeReadiness()))
    surveyor = ReadinessSurveyor(
        Mock(),
        Mock(),
        server,
        tmp_path,
        tails=WitnessTailReader(answers, AsyncMock(return_value=True)),
    )
    view = v.leader(store=v.store(STATE), server=replace(v.PRIMARY, history=HISTORY))
    for older_logs, is_alarm in ((0, False), (1, True), (0, True), (0, False)):
        found = await surveyor._check_readiness(replace(view, wal_report=WalSendReport(older_logs=older_logs)))
        surveyor.seen = replace(surveyor.seen, readiness=found)
        assert ("FM633" in json.dumps(encode_status(status_of(cluster(leader(NEAR, readiness=found)))))) == is_alarm


async def test_a_log_that_the_store_removes_during_the_check_is_no_loss() -> None:
    reader = WitnessTailReader(AsyncMock(side_effect=[[LOG], []]), AsyncMock(return_value=True))
    view = v.leader(store=v.store(STATE), server=replace(v.PRIMARY, history=HISTORY))
    assert await reader.find_logs_ahead(replace(view, wal_report=WalSendReport(older_logs=1))) == []


ON_5 = TimelineHistory(5, (*HISTORY.ancestors, TimelineSwitch(3, Lsn(9000))))


@pytest.mark.parametrize(
    ("history", "ordered", "is_alarm"),
    [(replace(HISTORY, timeline=2), (), False), (HISTORY, (), True), (ON_5, (5,), True), (ON_5, (3,), False)],
)
def test_only_its_own_record_excuses_a_skip(history: TimelineHistory, ordered: tuple[int, ...], is_alarm: bool) -> None:
    """The restore that began this term may have failed, and a start may have made the skip."""
    skips = tuple(TimelineSkip(each, 3.0, is_start=False) for each in ordered)
    state = replace(STATE, reason="a person restored the cluster to noon", skips=skips)
    assert any(each.may_be_lost for each in list_log_tails([LOG], state, history)) == is_alarm
