"""A job is not missed before the application's first release."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse_config
from flightmode.model.app.jobs import JobHistory, JobRun, JobRunState, JobsSnapshot, ScheduledJob
from flightmode.node_client import NodeApiClient, NodeReply
from flightmode.parts.jobs.rules.scheduling import needs_first_release
from flightmode.parts.jobs.steward import build_duty as job_duty
from flightmode.steward.hooks import StewardSetup
from tests.unit.parts.jobs.rules.wiring_setup import APP, JOBS

JOB = ScheduledJob("mail", "* * * * *", "send")
BARE = {"name": "web", "known": True, "release": None, "workers": [], "local_files": None}
DEPLOYED, SILENT = BARE | {"release": "r1"}, BARE | {"known": False}


@pytest.mark.parametrize(
    ("wall_s", "state", "asks"),
    [
        (70, None, False),
        (130, None, True),
        (900, JobRunState.FAILED, False),
        (900, JobRunState.MISSED, True),
    ],
)
def test_the_release_matters_only_for_a_closed_due_time_before_any_start(
    wall_s: float, state: JobRunState | None, asks: bool
) -> None:
    runs = () if state is None else (JobRun(60, 1, state, "web", 60, 61),)
    jobs = {"mail": JobHistory(JOB.timetable, 1, (), ()), "other": JobHistory("", 1, (), runs)}
    assert needs_first_release([JOB], JobsSnapshot(wall_s, jobs)) is asks


@pytest.mark.parametrize(
    ("status", "found"),
    [
        (None, None),
        ({"app": None}, True),
        ({"app": [BARE, DEPLOYED]}, True),
        ({"app": [BARE, SILENT]}, False),
        ({"app": [SILENT]}, None),
        ({"app": [{"name": "web"}]}, None),
    ],
)
async def test_the_duty_asks_its_node_for_the_releases(
    status: Any, found: bool | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_duty, "JobsDuty", made := Mock())
    monkeypatch.setattr(job_duty, "fast_client_context", Mock())
    monkeypatch.setattr(NodeApiClient, "get", AsyncMock(return_value=NodeReply(200, json.dumps(status).encode(), "")))
    job_duty.build_job_duty(StewardSetup(parse_config(APP + JOBS, base=tmp_path), "ams", Mock(), Mock()))
    assert await made.call_args.args[-1]() is found
