"""The daemons connect the parts of a drill, so that each reads what another has written."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.config import parse_config
from flightmode.daemon.duties import alert_duties
from flightmode.daemon.proxy_process import drill_writer_factory
from flightmode.model.app.app_role import APP
from flightmode.model.drills.drill import DRILL_DUTY, DrillKind, DrillsRecord
from flightmode.parts.drills.hooks import steward as drill_duty
from flightmode.pki import write_private
from flightmode.steward.duty import DutyPlacement
from tests.unit.daemon.drill_wiring_setup import BACKUP, SCHEDULE
from tests.unit.daemon.duty_wiring_setup import ENTRY, duties
from tests.unit.drill_values import NOW, running
from tests.unit.operations.people_setup import TOML


@pytest.mark.parametrize("node", ["ams", "wit"])
def test_every_steward_follows_the_drills(node: str, tmp_path: Path) -> None:
    assert duties(node, tmp_path)[DRILL_DUTY].where is DutyPlacement.EVERYWHERE


@pytest.mark.parametrize("more", ["", BACKUP + SCHEDULE])
def test_the_target_saves_its_drill_where_its_alerts_look(
    more: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drill_duty, "DrillDuty", conductor := Mock())
    monkeypatch.setattr(alert_duties, "AlertsDuty", alerting := Mock())
    duties("wit", tmp_path, more=more)
    conductor.call_args.kwargs["before_fault"](running())
    window = running().windows[0]
    sources = alerting.return_value.sources
    assert any(each.caused_failover(window.target, window.failover_term or 1, window.from_wall_s) for each in sources)


def test_the_steward_gets_the_schedule(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drill_duty, "DrillDuty", conductor := Mock())
    duties("wit", tmp_path, more=BACKUP + SCHEDULE)
    assert conductor.call_args.kwargs["is_witness"]
    duties("ams", tmp_path, more=BACKUP + SCHEDULE)
    due, three_s = conductor.call_args.args[-1], NOW // 86400 * 86400 + 3 * 3600
    assert due(DrillsRecord(), three_s - 60) is None
    assert due(DrillsRecord(), three_s + 1).kinds == (DrillKind.WITNESS,)


@pytest.mark.parametrize(("more", "requests"), [("", None), (ENTRY.format(port=443), 0)])
async def test_the_writer_logs_in_at_its_proxy_and_requests_the_website_if_there_is_one(
    more: str, requests: int | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flightmode.parts.drills.postgres.probe_writes_table.DrillRows", rows := Mock())
    write_private(tmp_path / APP, "s3cret\n")
    config = parse_config(TOML + more, base=tmp_path)
    listening, places = config.proxy.model_copy(update={"port": 7}), Mock(secrets_dir=tmp_path)
    writer = await drill_writer_factory.build_drill_writer(listening, config, places, "d1 p1", lambda: 0.0)
    login = {"host": "127.0.0.1", "port": 7, "user": APP, "password": "s3cret"}
    assert (rows.call_args.args, writer.build_report().web_requests) == ((login, "d1 p1"), requests)
