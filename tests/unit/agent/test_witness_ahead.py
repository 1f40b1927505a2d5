"""A witness that returns with WAL which the leader's disk has lost is an alarm (S15)."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

from flightmode.agent.failover_readiness_survey import ReadinessSurveyor
from flightmode.decide.older_witness_logs import list_logs_ahead
from flightmode.errors import WitnessWalUnavailable
from flightmode.model.failover_readiness_results import NodeReadiness
from flightmode.model.lsn import Lsn
from flightmode.model.timeline import TimelineHistory, TimelineSwitch
from flightmode.model.witness_wal import ListedLog, WalSendReport
from tests.unit.decide import views as v
from tests.unit.health.test_witness_wal import NEAR, cluster, leader, status_of

HISTORY = TimelineHistory(3, (TimelineSwitch(1, Lsn(8000)),))
STATE = replace(v.SOLO, previous=None, timeline=3)
LOG = ListedLog(4, STATE.system_identifier, 1, Lsn(0), Lsn(8104))


def test_a_cut_record_an_upgrade_a_failover_and_a_restore_are_no_loss_of_a_disk() -> None:
    logs = [replace(LOG, number=end, end=Lsn(end)) for end in (8000, 8104, 8192, 1 << 20)]
    assert list_logs_ahead([*logs, replace(LOG, system_identifier="old")], STATE, HISTORY) == (8104, 1 << 20)
    for state in (replace(STATE, previous="fra"), replace(STATE, timeline=1)):
        assert list_logs_ahead(logs, state, HISTORY) == ()


async def test_the_alarm_lasts_until_the_witness_answers_without_the_log(tmp_path: Path) -> None:
    answers = AsyncMock(side_effect=[[LOG], WitnessWalUnavailable("away"), []])
    server = Mock(readiness=AsyncMock(return_value=NodeReadiness()))
    surveyor = ReadinessSurveyor(Mock(), Mock(), server, tmp_path, list_witness_logs=answers)
    view = v.leader(store=v.store(STATE), server=replace(v.PRIMARY, history=HISTORY))
    for older_logs, is_alarm in ((0, False), (1, True), (0, True), (0, False)):
        found = await surveyor._check_readiness(replace(view, wal_report=WalSendReport(older_logs=older_logs)))
        surveyor.seen = replace(surveyor.seen, readiness=found)
        assert ("FM633" in status_of(cluster(leader(NEAR, readiness=found))).model_dump_json()) == is_alarm
