"""How a Procfile is read, and how its commands are adapted."""

import subprocess

import pytest

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.procfile import read_procfile
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from tests.unit.parts.app.project.draft.shapes import BASE, FLASK, describe, draft_image, said

BIND = "--bind 127.0.0.1:$PORT"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_it_is_read_as_people_save_it(encoding: str) -> None:
    text = "# Ours\r\n\r\n Web :\tserve \\\r\n  'a #1' # why\r\nmail:poetry run send \r\n"
    processes = read_procfile(ProjectFiles({"Procfile": text.encode(encoding)}))
    assert processes == {"web": "serve 'a #1'", "mail": "send"}


def test_a_line_without_a_name_is_refused() -> None:
    with pytest.raises(ProjectUnfit, match="not NAME: COMMAND: gunicorn hats:app"):
        read_procfile(ProjectFiles({"Procfile": b"gunicorn hats:app"}))


@pytest.mark.parametrize(
    ("web", "command"),
    [
        ("gunicorn a:b", f"gunicorn a:b {BIND}"),
        ("gunicorn -b 0.0.0.0:5000 a:b --backlog 9", f"gunicorn a:b --backlog 9 {BIND}"),
        ("bin/start-pgbouncer gunicorn --bind=:$PORT a:b", f"gunicorn a:b {BIND}"),
        ("cd x && uvicorn a:b --host 0.0.0.0", "cd x && uvicorn a:b --host 127.0.0.1 --port $PORT"),
        ("uwsgi a.ini", "uwsgi a.ini --die-on-term"),
        ("serve --on 0.0.0.0:$PORT", "serve --on 127.0.0.1:$PORT"),
    ],
)
def test_the_server_listens_only_for_the_entry(web: str, command: str) -> None:
    assert describe({**FLASK, "Procfile": f"web: {web}"}).command == command


def test_a_server_for_development_is_replaced() -> None:
    draft = describe({**FLASK, "Procfile": "web: flask run"})
    assert (draft.command.startswith("gunicorn "), "it is for development: `flask run`" in said(draft)) == (True, True)


@pytest.mark.parametrize(
    ("web", "text", "is_named"),
    [
        ("python go.py", "from flask import Flask\napp.run(port=port)", True),
        ("bash go.sh", "cd hats\nflask run", True),
        ("gunicorn go:app -c go.py", "from flask import Flask\napp.run()", False),
        ("python go.py", "import flask, waitress\napp.run() if debug else waitress.serve(app)", False),
    ],
)
def test_a_server_for_development_that_is_kept_is_named(web: str, text: str, is_named: bool) -> None:
    files = FLASK | {"Procfile": f"web: {web}", web.split()[-1]: text}
    for draft in (describe(files), draft_image(files | {"Dockerfile": BASE})):
        assert (draft.command.startswith(web), "a server for development" in said(draft)) == (True, is_named)


def test_an_image_names_the_procfiles_server_for_development() -> None:
    assert "a server for development" in said(draft_image(FLASK | {"Dockerfile": BASE, "Procfile": "web: flask run"}))


def test_migrations_run_once_and_so_do_schedulers() -> None:
    text = """web: flask db upgrade; flask translate compile && gunicorn a:b
Clock: python tick.py
worker: celery -A a worker
both: celery -A a worker -B
"""
    draft = describe({**FLASK, "Procfile": text})
    assert (draft.migrate, draft.build) == (["flask db upgrade"], ["flask translate compile"])
    assert (draft.command, draft.run_once) == (f"gunicorn a:b {BIND}", ["clock", "both"])
    assert draft.workers["both"].endswith(" ${CELERY_BEAT_SCHEDULE:-$HOME/celerybeat-schedule}")


def test_commands_get_the_variables_that_heroku_sets() -> None:
    procfile = "web: bash web.sh\nmail: python scripts/mail.py"
    draft = describe({**FLASK, "Procfile": procfile, "web.sh": "gunicorn a:b"})
    assert {"WEB_CONCURRENCY": "2", "PYTHONPATH": "."}.items() <= draft.environment.items()


@pytest.mark.parametrize(("program", "status"), [("true", 0), ("false", 1)])
def test_a_release_behind_yes_has_the_status_of_its_program(program: str, status: int) -> None:
    (release,) = describe({**FLASK, "Procfile": f'release: yes "y" | {program}'}).migrate
    assert subprocess.call(["bash", "-e", "-o", "pipefail", "-c", release]) == status
