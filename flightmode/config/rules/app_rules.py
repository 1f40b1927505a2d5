"""The rules for [app] that involve more than a pattern."""

import re
from collections.abc import Iterator
from difflib import get_close_matches
from ipaddress import ip_address
from pathlib import PurePosixPath
from typing import Final

from flightmode.config.app import Application
from flightmode.config.problem import ConfigProblem
from flightmode.config.rules.environment_rules import check_environment
from flightmode.config.rules.image_rules import find_image_problems
from flightmode.config.rules.staging_site_rules import find_staging_problems
from flightmode.config.schema import Config
from flightmode.config.string_patterns import CALLED, NAME
from flightmode.model.app.app_report import remove_beat_schedule
from flightmode.model.app.jobs import DATABASE

_PREFIX: Final = re.compile(r"/([A-Za-z0-9_~@-][A-Za-z0-9._~@-]{0,63}/){0,8}")

_PACKAGE: Final = re.compile(r"[a-z0-9][a-z0-9+-]+(\.[a-z0-9][a-z0-9+-]*)*(?<!-)")
"""Debian Policy 5.6.1, without what apt reads as an option, a pattern, or an order to remove."""
_EXAMPLE: Final = 'command = "gunicorn shop.wsgi --bind 127.0.0.1:$PORT"'


def app_problems(config: Config) -> list[ConfigProblem]:
    """Return the mistakes in [app].  `entry_rules.py` checks its machines and its port."""
    app = config.app
    if not app.command.strip():
        return list(_check_missing_command(app))
    return [
        *_check_workers(app),
        *_check_run_once(config),
        *_check_packages(app),
        *_check_python_packages(app),
        *_check_python_mirror(app),
        *_check_frontend(app),
        *find_image_problems(app),
        *check_static_settings(config),
        *_check_database(config),
        *_check_health_path(config),
        *_check_ordinary_page(config),
        *check_environment(config),
        *find_staging_problems(config),
    ]


def _check_missing_command(app: Application) -> Iterator[ConfigProblem]:
    default = Application()
    given = [key for key, value in app if value != getattr(default, key)]
    if app.image is not None:
        yield ConfigProblem("app.command", "is blank: remove the line, and the image's CMD runs")
    elif app.command:
        yield ConfigProblem("app.command", f"is blank: write your web server's, like {_EXAMPLE}")
    elif given:
        yield ConfigProblem("app.command", f"missing, so app.{given[0]} has no effect: add {_EXAMPLE}")


def _check_workers(app: Application) -> Iterator[ConfigProblem]:
    for name, command in app.workers.items():
        if not re.fullmatch(NAME, name):
            better = re.sub(r"[^a-z0-9]+", "-", name.lower())[:42].strip("-") or "mail"
            text = f'the name "{name}" must consist of {CALLED[NAME]}: write "{better}"'
            yield ConfigProblem(f"app.workers.{name}", text)
        elif not command.strip():
            yield ConfigProblem(f"app.workers.{name}", "is blank: write its command, or remove the line")


def _check_run_once(config: Config) -> Iterator[ConfigProblem]:
    app, served = config.app, config.proxy.databases
    if app.run_once and served and not {"*", DATABASE} & set(served):
        text = f"the proxy serves only the listed databases: add [proxy.databases.{DATABASE}]"
        yield ConfigProblem("app.run_once", text)
    for index, name in enumerate(app.run_once):
        if name in app.run_once[:index]:
            yield ConfigProblem(f"app.run_once.{index}", f'"{name}" is listed twice: remove one')
        elif name not in app.workers:
            likely = get_close_matches(name, app.workers, n=1)
            remedy = f'write "{likely[0]}"' if likely else 'add it there, like beat = "celery beat"'
            yield ConfigProblem(f"app.run_once.{index}", f'[app.workers] has no "{name}": {remedy}')
        elif remove_beat_schedule(app.workers[name]) != app.workers[name]:
            text = "names a schedule file, which makes beat repeat tasks after a move"
            yield ConfigProblem(f"app.workers.{name}", f"{text}: remove -s or --schedule, with its path")


def _check_packages(app: Application) -> Iterator[ConfigProblem]:
    for index, name in enumerate(app.packages):
        if _PACKAGE.fullmatch(name):
            continue
        words = re.findall(r"[^\s,;]+", name.lower())
        likely = words if words and all(map(_PACKAGE.fullmatch, words)) else ["libmagic1"]
        quoted = ", ".join(f'"{each}"' for each in likely)
        text = f"must be one Debian package's name, without a version or an option, like {quoted}"
        yield ConfigProblem(f"app.packages.{index}", f'found "{name}", {text}')


def _check_python_packages(app: Application) -> Iterator[ConfigProblem]:
    if not app.python_packages:
        return
    # Imported here, because each service reads the settings, and few have such packages.
    from packaging.requirements import InvalidRequirement, Requirement

    for index, text in enumerate(app.python_packages):
        try:
            Requirement(text)
        except InvalidRequirement:
            text = f'found "{text}", must be one Python package, like "gunicorn" or "gunicorn>=23"'
            yield ConfigProblem(f"app.python_packages.{index}", text)


def _check_python_mirror(app: Application) -> Iterator[ConfigProblem]:
    """A list of downloads brings the checksums, so nobody on the way may be able to change it."""
    found = re.fullmatch(r"http://(\[.*?\]|[^:/]*).*\.json", app.python_mirror or "")
    try:
        is_safe = found is None or ip_address(found[1].strip("[]")).is_private
    except ValueError:
        is_safe = False
    if not is_safe:
        text = "a list of downloads needs https://, unless its host is a private IP address"
        yield ConfigProblem("app.python_mirror", text)


def _check_frontend(app: Application) -> Iterator[ConfigProblem]:
    if app.frontend is None:
        return
    if not app.frontend.command.strip():
        yield ConfigProblem("app.frontend.command", 'is blank: write one, like "npm ci && npm run build"')
    output = app.frontend.output
    if output.startswith(("/", "~")) or not output.strip("./ "):
        text = f'found "{output}", must be a folder in the project, like "static/dist"'
        yield ConfigProblem("app.frontend.output", text)


def _check_database(config: Config) -> Iterator[ConfigProblem]:
    name, declared = config.app.database, list(config.databases)
    if not name.strip():
        yield ConfigProblem("app.database", 'is blank: write a name, like database = "app"')
    elif declared and name not in declared:
        (likely,) = get_close_matches(name, declared, n=1, cutoff=0)
        text = f'[databases] has no "{name}": declare it there, or write database = "{likely}"'
        yield ConfigProblem("app.database", text)


def _check_health_path(config: Config) -> Iterator[ConfigProblem]:
    ours, entry = config.app.health_path, config.entry
    if "health_path" in entry.model_fields_set and ours not in (None, entry.health_path):
        text = f'found "{ours}", but entry.health_path is "{entry.health_path}": remove one of them'
        yield ConfigProblem("app.health_path", text)


def _check_ordinary_page(config: Config) -> Iterator[ConfigProblem]:
    others = ["app.health_path"] if config.app.health_path else []
    given = config.entry.model_fields_set
    others += [f"entry.{key}" for key in ("health_path", "health_status") if key in given]
    if config.app.check_path and others:
        text = f"is for an application without a health page, but {others[0]} is set: remove one"
        yield ConfigProblem("app.check_path", text)


def check_static_settings(config: Config) -> Iterator[ConfigProblem]:
    """Yield the mistakes in [app.static]."""
    for prefix, folder in config.app.static.items():
        key, path = f"app.static.{prefix}", PurePosixPath(folder)
        if not _PREFIX.fullmatch(prefix):
            likely = f"/{prefix.strip('/*')}/"
            likely = likely if _PREFIX.fullmatch(likely) else "/static/"
            text = f'"{prefix}" must be the start of a URL path, with a slash at both ends'
            yield ConfigProblem(key, f'{text}: write "{likely}"')
        elif not folder.strip() or not path.name:
            whole = "project" if config.app.image is None else "application"
            text = f'found "{folder}", which would publish your whole {whole}'
            yield ConfigProblem(key, f'{text}: name a folder in it, like "staticfiles"')
        elif (path.is_absolute() and config.app.image is None) or ".." in path.parts or "\\" in folder:
            text = f'found "{folder}", must be a folder inside your project'
            yield ConfigProblem(key, f'{text}, like "staticfiles" or "frontend/dist/assets"')
