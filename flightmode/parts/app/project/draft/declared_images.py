"""Reads which Dockerfile a project's files for production name, and which commands they run in its image."""

import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from flightmode.parts.app.project.draft.compose_files import list_production_files, merge_settings
from flightmode.parts.app.project.draft.platform_files import read_compose_services, read_document
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table

_WEB: Final = re.compile(r"(^|[_-])(web|app|api|django|backend|server)$")
_WORKER: Final = re.compile(r"worker|beat|schedul|cron|clock|queue|sidekiq|celery(?!.*flower)|huey|consumer")
_RELEASE: Final = re.compile(r"migrat|^release$|prestart")


@dataclass(frozen=True, slots=True)
class DeclaredImage:
    """How a project builds and runs one image."""

    dockerfile: str
    named_by: str = ""
    """The file that declares it.  It is empty for a Dockerfile that only has a usual name."""
    context: str = "."
    target: str = ""
    arguments: Mapping[str, str] = field(default_factory=dict)
    commands: Mapping[str, str] = field(default_factory=dict)
    """By the name of the process."""

    @property
    def workers(self) -> dict[str, str]:
        return {name: command for name, command in self.commands.items() if command and _WORKER.search(name)}

    @property
    def release_command(self) -> str:
        return next((command for name, command in self.commands.items() if _RELEASE.search(name)), "")

    @property
    def web_command(self) -> str:
        names = [name for name in self.commands if not _WORKER.search(name) and not _RELEASE.search(name)]
        names = names if len(names) == 1 else list(filter(_WEB.search, names))
        return self.commands[names[0]] if names else ""


def list_declared_images(project: ProjectFiles) -> list[DeclaredImage]:
    """Return the images of fly.toml, heroku.yml, render.yaml and production's compose files.

    One that a web process uses comes first.
    """
    declared = [*_read_fly(project), *_read_heroku(project), *_read_render(project), *_read_compose(project)]
    merged: dict[tuple[str, str, str], DeclaredImage] = {}
    for image in declared:
        key = (image.named_by, image.dockerfile, image.target)
        first = merged.get(key, image)
        merged[key] = replace(first, commands={**first.commands, **image.commands})
    return sorted(merged.values(), key=lambda image: not any(map(_WEB.search, image.commands)))


def _read_fly(project: ProjectFiles) -> Iterator[DeclaredImage]:
    document = read_document(project, "fly.toml")
    build = find_nested_table(document, "build")
    if not document or build.keys() & {"image", "builder"}:
        return
    processes = find_nested_table(document, "processes") or {"app": ""}
    processes["release"] = find_nested_table(document, "deploy").get("release_command")
    yield DeclaredImage(
        _join(build.get("dockerfile", "Dockerfile")),
        "fly.toml",
        target=str(build.get("build-target", "")),
        arguments=_read_arguments(build.get("args")),
        commands={name: _format_command(command) for name, command in processes.items()},
    )


def _read_heroku(project: ProjectFiles) -> Iterator[DeclaredImage]:
    document = read_document(project, "heroku.yml")
    if not (web := find_nested_table(document, "build", "docker").get("web")):
        return
    build = web if isinstance(web, dict) else {"dockerfile": web}
    dockerfile = _join(build.get("dockerfile", "Dockerfile"))
    commands = {}
    for name, process in {"web": "", **find_nested_table(document, "run"), "release": document.get("release")}.items():
        command = process.get("command") if isinstance(process, dict) else process
        is_one_line = isinstance(command, list) and len(command) == 1
        commands[str(name)] = _format_command(command[0] if command and is_one_line else command)
    arguments = _read_arguments(find_nested_table(document, "build").get("config"))
    context = _join(posixpath.dirname(dockerfile))
    yield DeclaredImage(dockerfile, "heroku.yml", context, str(build.get("target", "")), arguments, commands)


def _read_render(project: ProjectFiles) -> Iterator[DeclaredImage]:
    services = read_document(project, "render.yaml").get("services")
    for service in map(find_nested_table, services if isinstance(services, list) else ()):
        kind = service.get("type")
        if service.get("runtime", service.get("env")) != "docker" or kind not in ("web", "worker"):
            continue
        name = "web" if kind == "web" else f"{service.get('name', '')}".removesuffix("worker") + "-worker"
        commands = {name.replace("--", "-"): _format_command(service.get("dockerCommand"))}
        if release := _format_command(service.get("preDeployCommand")):
            commands["release"] = release
        root = service.get("rootDir", ".")
        dockerfile = _join(root, service.get("dockerfilePath", "Dockerfile"))
        yield DeclaredImage(
            dockerfile, "render.yaml", _join(root, service.get("dockerContext", ".")), commands=commands
        )


def _read_compose(project: ProjectFiles) -> Iterator[DeclaredImage]:
    for path, base_path in list_production_files(project).items():
        folder = posixpath.dirname(path)
        base = read_compose_services(project, base_path)
        for name, service in read_compose_services(project, path).items():
            # A file for production often holds only what differs from the usual one.
            inherited = None if "image" in find_nested_table(service) else base.get(name)
            if not (build := find_nested_table(merge_settings(inherited, service), "build")):
                continue
            context = _join(folder, build.get("context", "."))
            yield DeclaredImage(
                _join(context, build.get("dockerfile", "Dockerfile")),
                path,
                context,
                str(build.get("target", "")),
                _read_arguments(build.get("args")),
                {str(name): _format_command(service.get("command")).replace("$$", "$")},
            )


def _read_arguments(declared: Any) -> dict[str, str]:
    """Leave out the arguments whose values come from the environment."""
    if isinstance(declared, list):
        declared = dict(str(pair).split("=", 1) for pair in declared if "=" in str(pair))
    values = {str(name): value for name, value in find_nested_table(declared).items() if value is not None}
    texts = {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in values.items()}
    return {name: text for name, text in texts.items() if "$" not in text and text.isprintable()}


def _format_command(command: object) -> str:
    if isinstance(command, list):
        command = shlex.join(map(str, command))
    return " ".join(command.replace("\\\n", " ").split()) if isinstance(command, str) else ""


def _join(*paths: object) -> str:
    return posixpath.normpath(posixpath.join(*map(str, paths)))
