"""Tests that `init` refuses a project's file that it can't read, and that `check` and `deploy` name it."""

from pathlib import Path

import pytest

from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.release.source.pack import pack_release
from tests.unit.commands import flightmode
from tests.unit.parts.app.project.draft.shapes import FLASK
from tests.unit.parts.app.project.projects import commit

DOCKERFILE = 'FROM python:3.13\nWORKDIR /app\nCOPY . .\nEXPOSE 8000\nCMD ["gunicorn", "hats:app"]\n'
WORKER = "services:\n  mail:\n    command: celery -A hats worker\n"
INIT = ("init", "cluster", "--app=hats", "--json")
Capsys = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def work_in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FLIGHTMODE_CONFIG", raising=False)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({"compose.yaml": f"{WORKER}\tpassword: hunter2"}, "compose.yaml can't be read: line 4"),
        ({"docker-compose.yml": "services:\n- mail"}, "docker-compose.yml can't be read: `services`"),
        ({"compose.yml": "include: [gone.yml]"}, "compose.yml can't be read: it needs gone.yml"),
        ({"deploy/production.yml": f"{WORKER}  : {{"}, "deploy/production.yml can't be read"),
        ({"app.json": "{,}"}, "app.json can't be read"),
        ({"fly.toml": "["}, "fly.toml can't be read"),
        ({"nixpacks.toml": "["}, "nixpacks.toml can't be read"),
        ({"heroku.yml": "run"}, "heroku.yml can't be read"),
        ({"render.yaml": "a: *b"}, "render.yaml can't be read"),
        ({".do/app.yaml": "{"}, ".do/app.yaml can't be read"),
        ({"pyproject.toml": "["}, "pyproject.toml can't be read"),
        ({"Dockerfile": DOCKERFILE, "uv.lock": "<<<<<<< HEAD"}, "uv.lock can't be read"),
        ({"Dockerfile": DOCKERFILE, "requirements.txt": "-r gone.txt"}, "requirements.txt includes gone.txt"),
    ],
)
def test_init_refuses_before_it_writes_anything(capsys: Capsys, files: dict[str, str], problem: str) -> None:
    commit(Path("hats"), FLASK | files)
    message = flightmode(capsys, *INIT).error["message"]
    assert (problem in message, "--skip-unreadable" in message, "hunter2" in message) == (True, True, False)
    assert not Path("cluster").exists()
    warnings = flightmode(capsys, *INIT, "--skip-unreadable").json["warnings"]
    assert any(problem in warning for warning in warnings)


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", ["compose.yaml", "render.yaml", "railway.json", "theme/package.json", "src/pyproject.toml"]
)
def test_check_names_a_file_that_a_deploy_does_not_need(capsys: Capsys, path: str) -> None:
    commit(Path("hats"), FLASK)
    assert flightmode(capsys, *INIT).status == 0
    commit(Path("hats"), {path: "{"})
    ran = flightmode(capsys, "check", "--json")
    warnings = [finding["what"] for finding in ran.json["findings"] if finding["level"] == "warning"]
    assert (ran.status, any(path in text and "can't be read" in text for text in warnings)) == (0, True)
    app = load_cluster_dir(Path("cluster/flightmode.toml")).config.app
    assert pack_release(Path("hats"), "HEAD", app).archive


def test_a_file_of_another_program_is_not_taken_for_compose(capsys: Capsys) -> None:
    others = {
        "config/production.yml": "a: {{ b }}",
        "prod.yaml": "a: !Ref b\n---\n- c",
        "ansible/production.yml": "- vars:\n    services: [hats]\n  tasks:\n  - command: ls",
        "config/prod.yaml": "services:\n  mail: smtp.example.org",
    }
    commit(Path("hats"), FLASK | others)
    assert flightmode(capsys, *INIT).json["warnings"] == []
