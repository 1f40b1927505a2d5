"""Tests that `check` warns of background work only until it is set up."""

from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.parts.app.operations.project_check import _find_warnings
from tests.unit.operations.app.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.project.samples import make_project


@pytest.mark.parametrize("jobs", ["", '\n[jobs.mail]\ncommand = "true"\nschedule = "0 3 * * *"'])
def test_a_schedule_is_named_until_there_are_jobs(tmp_path: Path, jobs: str) -> None:
    project = make_project({"Procfile": "web: uvicorn main:app", "requirements.txt": "uvicorn", "crontab": ""})
    said = " ".join(_find_warnings(parse_config(WITHOUT_ENTRY + jobs, name="it"), project, tmp_path))
    assert ("The schedules of crontab" in said) == (not jobs)
