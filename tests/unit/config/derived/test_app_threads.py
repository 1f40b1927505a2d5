"""The number of threads is read from a command only where the command settles it."""

import pytest

from flightmode.config.derived.app_threads import read_declared_threads
from flightmode.parts.app.project.draft.django import build_asgi_command, build_wsgi_command


@pytest.mark.parametrize(
    ("command", "environment", "threads"),
    [
        (build_wsgi_command("shop.wsgi"), {}, 50),
        ("gunicorn shop -w4 --threads=3 -k gthread", {}, 12),
        ("gunicorn shop", {"WEB_CONCURRENCY": "2"}, 2),
        ("WEB_CONCURRENCY=3 .venv/bin/gunicorn shop", {"WEB_CONCURRENCY": "2"}, 3),
        ("cd src && exec gunicorn shop -w ${WORKERS:-3} --threads $THREADS", {"THREADS": "4"}, 12),
        ("gunicorn shop -w 2", {"GUNICORN_CMD_ARGS": "--threads 8 -w 5"}, 16),
        (build_asgi_command("shop.asgi"), {}, None),
        ("gunicorn shop -w 2 -k uvicorn.workers.UvicornWorker", {}, None),
        ("gunicorn shop -w 2 --worker-class=gevent", {}, None),
        ("gunicorn shop -w 2 -c settings.py", {}, None),
        ("gunicorn shop -w 2 --threads $THREADS", {}, None),
        ("gunicorn shop -w $(nproc)", {}, None),
        ("gunicorn shop", {}, None),
        ("gunicorn 'shop", {}, None),
        ("./start.sh", {"WEB_CONCURRENCY": "2"}, None),
    ],
)
def test_threads_of_a_command(command: str, environment: dict[str, str], threads: int | None) -> None:
    assert read_declared_threads(command, environment) == threads
