"""A job of the staging site, with a real shell."""

import time
from datetime import datetime
from pathlib import Path

import pytest

from flightmode.daemon.staging_job import run_when_due
from flightmode.model.app.jobs import ScheduledJob

pytestmark = pytest.mark.slow


def test_a_run_waits_for_its_time_and_ends_at_its_limit(tmp_path: Path) -> None:
    command = f'echo "$FLIGHTMODE_JOB_DUE" > {tmp_path}/due; sleep 600'
    began_wall_s = time.time()
    assert run_when_due(ScheduledJob("bills", "* * * * * *", command, timeout_s=0.5)) == 124
    due_wall_s = datetime.fromisoformat((tmp_path / "due").read_text().strip()).timestamp()
    assert began_wall_s < due_wall_s <= (tmp_path / "due").stat().st_mtime + 0.1
