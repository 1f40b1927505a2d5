"""Tests that `check` warns of background work only until it is set up."""

from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.parts.app.release.check_project import _find_warnings
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.project.samples import make_project

LISTS_FLASK = '[project]\ndependencies = ["flask"]'


@pytest.mark.parametrize("jobs", ["", '\n[jobs.mail]\ncommand = "true"\nschedule = "0 3 * * *"'])
def test_a_schedule_is_named_until_there_are_jobs(tmp_path: Path, jobs: str) -> None:
    project = make_project({"Procfile": "web: uvicorn main:app", "requirements.txt": "uvicorn", "crontab": ""})
    warnings = " ".join(_find_warnings(parse_config(WITHOUT_ENTRY + jobs, name="it"), project, tmp_path))
    assert ("The schedules of crontab" in warnings) == (not jobs)


@pytest.mark.parametrize(
    ("files", "left_out"),
    [
        ({"src/requirements.txt": "Flask==3\nalembic"}, "src/requirements.txt, which lists alembic, flask."),
        ({"api/pyproject.toml": '[project]\ndependencies = ["fastapi"]'}, "api/pyproject.toml, which lists fastapi."),
        ({"pyproject.toml": LISTS_FLASK, "src/requirements.txt": "flask\nrq"}, "src/requirements.txt, which lists rq."),
        ({"pyproject.toml": LISTS_FLASK, "src/requirements.txt": "flask", "tools/requirements.txt": "rq"}, ""),
        ({"requirements.txt": "-r src/requirements.txt", "src/requirements.txt": "flask"}, ""),
        ({"pyproject.toml": LISTS_FLASK, "requirements.txt": "rq"}, "pyproject.toml, which lists flask."),
        ({"pyproject.toml": LISTS_FLASK, "requirements.txt": "rq\n-e ."}, ""),
        ({"docs/requirements.txt": "sphinx", "src/pyproject.toml": "["}, ""),
    ],
)
def test_a_list_in_a_folder_is_named_if_the_build_leaves_it_out(
    tmp_path: Path, files: dict[str, str], left_out: str
) -> None:
    project = make_project({"Procfile": "web: uvicorn main:app", "pyproject.toml": "[tool.ruff]"} | files)
    warnings = " ".join(_find_warnings(parse_config(WITHOUT_ENTRY, name="it"), project, tmp_path))
    assert f"leaves out {left_out}" in warnings if left_out else "leaves out" not in warnings
