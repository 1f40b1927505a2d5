"""A job is not missed before the application's first release."""

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse
from flightmode.daemon import job_duty
from flightmode.model.jobs import History, Job, Look, Run, State
from flightmode.parts.jobs.rules.rule import needs_first_release
from tests.unit.parts.jobs.rules.test_wiring import APP, JOBS

JOB = Job("mail", "* * * * *", "send")
BARE, DEPLOYED = {"known": True, "release": None}, {"known": True, "release": "r1"}
SILENT = {"known": False, "release": None}


@pytest.mark.parametrize(
    ("wall_s", "state", "asks"),
    [(70, None, False), (130, None, True), (900, State.FAILED, False), (900, State.MISSED, True)],
)
def test_the_release_matters_only_for_a_closed_due_time_before_any_start(
    wall_s: float, state: State | None, asks: bool
) -> None:
    runs = () if state is None else (Run(60, 1, state, "web", 60, 61),)
    jobs = {"mail": History(JOB.timetable, 1, (), ()), "other": History("", 1, (), runs)}
    assert needs_first_release([JOB], Look(wall_s, jobs)) is asks


@pytest.mark.parametrize(
    ("status", "found"),
    [
        (None, None),
        ({"app": None}, True),
        ({"app": [BARE, DEPLOYED]}, True),
        ({"app": [BARE, SILENT]}, False),
        ({"app": [SILENT]}, None),
    ],
)
async def test_the_duty_asks_its_node_for_the_releases(
    status: Any, found: bool | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_duty, "WatchJobs", made := Mock())
    monkeypatch.setattr(job_duty, "hasty_context", Mock())
    monkeypatch.setattr(job_duty.ApiStatusClient, "ask", AsyncMock(return_value=status))  # type: ignore[attr-defined]
    job_duty.job_duty(parse(APP + JOBS, base=tmp_path), "ams", Mock())
    assert await made.call_args.args[-1]() is found
