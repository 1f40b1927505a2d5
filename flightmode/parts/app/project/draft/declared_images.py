"""Reads which Dockerfile a project's files for production name, and which commands they run in its image."""

import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from flightmode.parts.app.project.draft.compose_syntax import as_list, format_declared_command, format_scalar
from flightmode.parts.app.project.draft.platform_files import read_document
from flightmode.parts.app.project.draft.production_compose import list_compose_projects
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table

WEB_NAME: Final = re.compile(r"(^|[_-])(web|app|api|django|backend|server)$")
WORKER_NAME: Final = re.compile(r"worker|beat|schedul|cron|clock|queue|sidekiq|celery(?!.*flower)|huey|consumer")
RELEASE_NAME: Final = re.compile(r"migrat|^release$|prestart")


@dataclass(frozen=True, slots=True)
class DeclaredImage:
    """How a project builds and runs one image."""

    dockerfile: str
    named_by: str = ""
    """The file that declares it.  It is empty for a Dockerfile that only has a usual name."""
    context: str = "."
    target: str = ""
    arguments: Mapping[str, str | None] = field(default_factory=dict)
    """None stands for a value from the environment."""
    commands: Mapping[str, str] = field(default_factory=dict)
    """By the name of the process."""
    variables: Mapping[str, str | None] = field(default_factory=dict)
    """Those of a platform's file."""
    is_from_compose: bool = False

    @property
    def web_name(self) -> str:
        names = [name for name in self.commands if not WORKER_NAME.search(name) and not RELEASE_NAME.search(name)]
        return next(iter(names if len(names) == 1 else filter(WEB_NAME.search, names)), "")

    @property
    def web_command(self) -> str:
        return self.commands.get(self.web_name, "")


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
    return sorted(merged.values(), key=lambda image: not any(map(WEB_NAME.search, image.commands)))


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
        commands={name: format_declared_command(command) for name, command in processes.items()},
        variables={name: format_scalar(value) for name, value in find_nested_table(document, "env").items()},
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
        commands[str(name)] = format_declared_command(command[0] if command and is_one_line else command)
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
        commands = {name.replace("--", "-"): format_declared_command(service.get("dockerCommand"))}
        if release := format_declared_command(service.get("preDeployCommand")):
            commands["release"] = release
        root = service.get("rootDir", ".")
        dockerfile = _join(root, service.get("dockerfilePath", "Dockerfile"))
        context = _join(root, service.get("dockerContext", "."))
        entries = (entry for entry in map(find_nested_table, as_list(service.get("envVars"))) if "key" in entry)
        variables = {
            str(entry["key"]): format_scalar(entry["value"]) if "value" in entry else None for entry in entries
        }
        yield DeclaredImage(dockerfile, "render.yaml", context, commands=commands, variables=variables)


def _read_compose(project: ProjectFiles) -> Iterator[DeclaredImage]:
    for composed in (candidate for candidate in list_compose_projects(project) if candidate.is_for_project):
        for service in composed.services:
            if service.dockerfile and not composed.development_sign:
                yield DeclaredImage(
                    service.dockerfile,
                    composed.path,
                    service.context,
                    service.target,
                    _read_arguments(service.read_table("build").get("args")),
                    {service.name: service.command},
                    is_from_compose=True,
                )


def _read_arguments(declared: Any) -> dict[str, str | None]:
    texts = {
        str(name): value if value is None else format_scalar(value)
        for name, value in find_nested_table(declared).items()
    }
    return {
        name: text if text is not None and "$" not in text and text.isprintable() else None
        for name, text in texts.items()
    }


def _join(*paths: object) -> str:
    return posixpath.normpath(posixpath.join(*map(str, paths)))
