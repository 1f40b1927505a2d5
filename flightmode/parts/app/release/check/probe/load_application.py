"""Imports the application as its server would, and does not serve it."""

from __future__ import annotations

import os
import re
import runpy
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from .facts import ReleaseFacts
from .server_command import SERVERS


def load_application(words: list[str], facts: ReleaseFacts) -> object:
    """Return what the server's words name, and note the server.  Raises whatever the application raises."""
    if Path(words[0]).name.startswith("python"):
        words = words[next(at for at, word in enumerate(words) if at and not word.startswith("-")) :]
    sys.argv = words
    facts.server = Path(words[0]).name
    sys.path.insert(0, os.getcwd())
    if facts.server == "gunicorn":
        return _load_by_gunicorn(facts)
    if facts.server == "uwsgi":
        return _load_like_uwsgi()
    if facts.server == "flask":
        cli = import_module("flask.cli")
        cli.load_dotenv(_read_option("--env-file", "-e") or None)
        if "--debug" in words:
            os.environ["FLASK_DEBUG"] = "1"
        return cli.ScriptInfo(_read_option("--app", "-A") or os.environ.get("FLASK_APP")).load_app()
    if facts.server == "fastapi":
        facts.server = "uvicorn"
        return _load_like_fastapi()
    if facts.server in SERVERS:
        return _load_named_target()
    if facts.server == "manage.py":
        return _load_by_manage_py()
    # What a script does under `if __name__ == "__main__"` stays unknown.
    facts.server = "python"
    facts.is_exact = False
    return _run_file(words[0], "application") if words[0].endswith(".py") else runpy.run_module(words[0])


def _read_option(*names: str) -> str:
    words = [part for word in sys.argv for part in (word.split("=", 1) if word.startswith("--") else [word])]
    return next((words[at + 1] for at, word in enumerate(words[:-1]) if word in names), "")


def _load_by_gunicorn(facts: ReleaseFacts) -> object:
    """Let gunicorn read its own options and its configuration file."""
    server = import_module("gunicorn.app.wsgiapp").WSGIApplication()
    os.environ.update(server.cfg.env)
    worker = str(server.cfg.settings["worker_class"].get()).lower()
    if worker not in ("sync", "gthread", "gevent", "eventlet"):
        facts.server = "uvicorn" if "uvicorn" in worker else "gunicorn with another worker"
    return server.load()


def _load_named_target() -> object:
    os.chdir(_read_option("--working-dir") or ".")
    sys.path.insert(0, os.path.abspath(_read_option("--app-dir") or os.environ.get("UVICORN_APP_DIR", ".")))
    if file := _read_option("--env-file", "--env-files"):
        import_module("dotenv").load_dotenv(file)
    named = (
        word for word in sys.argv[1:] if re.fullmatch(r"(?!unix:|file:|python:)[\w./-]+:[^\W\d][\w.]*(\(.*\))?", word)
    )
    target = _import_target(next(named, os.environ.get("UVICORN_APP", sys.argv[-1])))
    return target() if {"--factory", "--call"} & {*sys.argv} else target


def _import_target(target: str) -> Any:
    name, _, expression = target.partition(":")
    module = import_module(re.sub(r"\.py$", "", name).replace("/", "."))
    return eval(expression, vars(module)) if expression else module


def _load_like_uwsgi() -> object:
    options = re.findall(r"(?<= )--?([\w-]+)[ =]([^-\s]\S*)", " ".join(sys.argv))
    for file in (Path(word.split("=")[-1]).resolve() for word in sys.argv if word.endswith(".ini")):
        options += re.findall(r"(?m)^\s*([\w-]+)\s*=\s*(.*?)\s*$", file.read_text().replace("%d", f"{file.parent}/"))
    last = dict(options)
    os.chdir(last.get("chdir", "."))
    os.environ.update(value.partition("=")[::2] for key, value in options if key == "env")
    sys.path[:0] = [os.getcwd(), *(value for key, value in options if key in ("pythonpath", "python-path", "pp"))]
    if "wsgi-file" in last:
        return _run_file(last["wsgi-file"], "application")
    return _import_target(last.get("w") or last.get("wsgi") or last["module"])


def _load_like_fastapi() -> object:
    if target := _read_option("--entrypoint", "-e"):
        return _import_target(target)
    discover = import_module("fastapi_cli.discover")
    named = [Path(word) for word in sys.argv if word.endswith(".py")]
    module = discover.get_module_data_from_path(named[0] if named else discover.get_default_path())
    sys.path.insert(0, str(module.extra_sys_path))
    return import_module(module.module_import_str)


def _load_by_manage_py() -> object:
    """Let manage.py choose the settings, and then set Django up in place of the command."""
    if settings := _read_option("--settings"):
        os.environ["DJANGO_SETTINGS_MODULE"] = settings
    management: Any = import_module("django.core.management")
    management.ManagementUtility.execute = lambda _: import_module("django").setup()
    return _run_file(sys.argv[0], "__main__")


def _run_file(path: str, name: str) -> object:
    sys.path.insert(0, os.path.dirname(os.path.abspath(path)))
    return runpy.run_path(os.path.abspath(path), run_name=name)
