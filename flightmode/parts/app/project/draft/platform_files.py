"""Reads what a project declares for containers and for other platforms: commands and variables."""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft import compose_files
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.value_kinds import contains_secret
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.dockerfile import Stage, read_stages
from flightmode.parts.app.project.rules.yaml_documents import read_yaml_documents

_PLATFORMS: Final = re.compile(r"app\.json|heroku\.yml|render\.yaml|(nixpacks|fly)\.toml|\.do/.*\.ya?ml")
_SERVER: Final = re.compile(r"(gunicorn|uvicorn|hypercorn|daphne|granian) ")
_WORKER: Final = re.compile(
    r"celery .*\b(worker|beat)\b|(rq worker|dramatiq|arq|huey_consumer)\b"
    r"|python3? manage\.py (rqworker|rqscheduler|qcluster|run_huey|rundramatiq|db_worker)\b"
)
_NOT_PORTABLE: Final = re.compile(r"""[\s="':]/\w|\$(?!\{?PORT\b)|--reload|[;&|\n]""")
"""Paths, hosts and variables that only the container has, and commands for development."""


def find_server_command(project: ProjectFiles) -> tuple[str, str] | None:
    """Return a file and its command for the web server, if that also works outside a container."""
    declarations = ((path, text) for path, _, text in _list_commands(project) if _SERVER.match(text))
    return next(declarations, None)


def find_worker_commands(project: ProjectFiles) -> dict[str, str]:
    """Return the commands of well-known task queues, by the name of their service."""
    workers = dict[str, str]()
    for _, name, command in _list_commands(project):
        if _WORKER.match(command) and command not in workers.values():
            workers.setdefault(name, command)
    return workers


def _list_commands(project: ProjectFiles) -> Iterator[tuple[str, str, str]]:
    """Yield the file, the process and the command.  Files for production come first."""
    run = find_nested_table(read_document(project, "heroku.yml"), "run")
    declarations = [("heroku.yml", name, declared) for name, declared in run.items()]
    start = find_nested_table(read_document(project, "nixpacks.toml"), "start")
    declarations.append(("nixpacks.toml", "web", start.get("cmd")))
    stage = _read_last_stage(project)
    entry = _format_command(list(stage.entrypoint))
    arguments = _format_command(list(stage.cmd))
    declarations.append(("Dockerfile", "web", f"{entry} {arguments}" if _SERVER.match(f"{entry} ") else arguments))
    reset = set[str]()
    for path in compose_files.list_command_files(project):
        services = read_compose_services(project, path)
        declarations += ((path, name, service) for name, service in services.items() if name not in reset)
        reset.update(name for name, service in services.items() if not service or service.get("command", "") is None)
    for path, name, value in declarations:
        command = _format_command(value.get("command") if isinstance(value, dict) else value)
        if not _NOT_PORTABLE.search(command) and not contains_secret(command):
            yield path, str(name), command


def _format_command(value: object) -> str:
    if isinstance(value, str) and value.startswith("["):
        with suppress(ValueError):  # Docker too gives such a line to the shell.
            value = json.loads(value)
    if isinstance(value, list):
        words = list(map(str, value))
        is_shell = len(words) == 3 and words[0].endswith("sh") and words[1] == "-c"
        value = words[-1] if is_shell or len(words) == 1 else shlex.join(words)
    return value.strip().removeprefix("exec ") if isinstance(value, str) else ""


def find_production_value(project: ProjectFiles, name: str) -> str:
    """Return a variable's value for production.  Compose files are mostly for development."""
    stage = _read_last_stage(project)
    # Python's official image sets this variable itself.
    python = re.search(r"\bpython:(\d[\d.]*)", stage.base)
    values = [{"PYTHON_VERSION": python[1] if python else "", **stage.env}.get(name, "")]
    for path in filter(_PLATFORMS.fullmatch, project.list_paths()):
        values += _search_values(read_document(project, path), name, set())
    return next((value for value in values if value and "$" not in value), "")


def _search_values(node: object, name: str, seen: set[int]) -> Iterator[str]:
    """Platforms write NAME: VALUE, NAME: {value: VALUE}, or {key: NAME, value: VALUE}."""
    if not isinstance(node, dict | list) or id(node) in seen:
        return
    seen.add(id(node))
    if isinstance(node, dict):
        value = node if node.get("key") == name else node.get(name)
        value = value.get("value") if isinstance(value, dict) else value
        if isinstance(value, str | int):
            yield str(value)
        node = [child for key, child in node.items() if key != "environments"]
    for child in node:
        yield from _search_values(child, name, seen)


def list_random_secrets(project: ProjectFiles) -> list[str]:
    """Return the variables for which app.json asks its platform to make a secret."""
    declared = find_nested_table(read_document(project, "app.json"), "env")
    names = (name for name in declared if re.fullmatch(r"[A-Z][A-Z0-9_]*", name))
    return [name for name in names if find_nested_table(declared, name).get("generator") == "secret"]


def _read_last_stage(project: ProjectFiles) -> Stage:
    try:
        return read_stages(project, "Dockerfile")[-1]
    except ProjectUnfit:
        return Stage()


def parse_document(project: ProjectFiles, path: str) -> dict[str, Any]:
    """Parse a platform's file.  A missing one is empty.  Raises ProjectUnfit."""
    if path.endswith(".toml"):
        return project.read_toml(path)
    if path.endswith(".json"):
        return project.read_json(path)
    return {key: value for document in read_yaml_documents(project, path) for key, value in document.items()}


def read_document(project: ProjectFiles, path: str) -> dict[str, Any]:
    """Parse one of the files that `describe_unread_files` names if that fails.  A deploy goes on without it."""
    try:
        return parse_document(project, path)
    except ProjectUnfit:
        return {}


def read_compose_services(project: ProjectFiles, path: str) -> dict[str, Any]:
    """Like `read_document`, for the services of a Compose file."""
    try:
        return compose_files.ComposeReader(project).read_services(path)
    except ProjectUnfit:
        return {}


def describe_unread_files(project: ProjectFiles, draft: ProjectDescription) -> None:
    """Name each file that the draft would use, and that can't be read completely."""
    for path in project.list_paths():
        try:
            if _PLATFORMS.fullmatch(path) or path == "pyproject.toml":
                parse_document(project, path)
        except ProjectUnfit as error:
            draft.note_unreadable(error)
    for way, folder in {"": project, **compose_files.list_folders_above(project)}.items():
        _describe_unread_compose_files(folder, way, draft)


def _describe_unread_compose_files(folder: ProjectFiles, way: str, draft: ProjectDescription) -> None:
    """`way` leads from the project's directory to the folder."""
    production = compose_files.list_production_files(folder)
    compose = {*compose_files.list_command_files(folder), *production, *production.values()}
    if not production:
        compose.update(compose_files.list_postgres_files(folder))
    if not production and (usual := compose_files.find_usual_file(folder)):
        compose.update((usual, compose_files.find_override_file(folder, usual)))
    reader = compose_files.ComposeReader(folder)
    for path in sorted(filter(None, compose)):
        try:
            reader.read_services(path)
        except ProjectUnfit as error:
            draft.note_unreadable(error)
    draft.gaps += [
        f"{way}{path} includes or extends a file outside the commit. If that has workers, add them to [app.workers]."
        for path in sorted(reader.incomplete)
    ]
