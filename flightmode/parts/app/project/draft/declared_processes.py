"""Sorts what a project declares into the web server, workers and release steps, and names the other services."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from flightmode.parts.app.project.draft.choose_dockerfile import ProjectImage
from flightmode.parts.app.project.draft.compose_files import list_unread_files
from flightmode.parts.app.project.draft.compose_syntax import as_list
from flightmode.parts.app.project.draft.declared_images import RELEASE_NAME, WEB_NAME, WORKER_NAME
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.draft.platform_files import read_document
from flightmode.parts.app.project.draft.procfile import MIGRATES, read_procfile_as_written
from flightmode.parts.app.project.draft.production_compose import (
    ComposeProject,
    ComposeService,
    list_active_profiles,
    list_compose_projects,
)
from flightmode.parts.app.project.draft.value_kinds import DEVELOPMENT_COMMAND, DEVELOPMENT_NAME
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table

type Role = Literal["web", "worker", "release"]

SERVER: Final = re.compile(r"\b(gunicorn|uvicorn|hypercorn|daphne|granian|fastapi run|uwsgi|waitress-serve) .*")
_ONE_OFF: Final = re.compile(r"(^|[_-])(init|setup|seed|shell|manage|collectstatic|(create)?superuser)($|[_-])")
_REPLACEMENTS: Final = {"database": "the cluster's PostgreSQL", "queue": "[cache]", "proxy": "the web entry"}


@dataclass(frozen=True, slots=True)
class Process:
    """Something that the project runs in its image."""

    name: str
    source: str
    """The file that declares it."""
    role: Role
    command: str
    """It is empty for the image's CMD."""
    service: ComposeService | None = None

    @property
    def label(self) -> str:
        return f"the {'service' if self.service else 'process'} {self.name} of {self.source}"


def choose_compose(project: ProjectFiles, dockerfile: str, draft: ProjectDescription) -> ComposeProject | None:
    """Return the Compose files for production.  Among several, prefer those that build this Dockerfile."""
    composed_projects = list_compose_projects(project)
    candidates = [composed for composed in composed_projects if composed.is_for_project]
    draft.left_out += (
        f"{composed.path}. It builds nothing of the directory of --app. If it runs your application, compare its "
        "services, variables and volumes with [app]."
        for composed in composed_projects
        if not composed.is_for_project
    )
    candidates.sort(key=lambda composed: all(service.dockerfile != dockerfile for service in composed.services))
    draft.left_out += (f"{other.path}. The draft follows {candidates[0].path}." for other in candidates[1:])
    if unread := list_unread_files(project, [composed.path for composed in composed_projects]):
        named = ", ".join(unread[:5]) + (f" and {len(unread) - 5} more" if unread[5:] else "")
        why = f"The draft follows {candidates[0].path}" if candidates else "The path does not say `prod`"
        draft.left_out.append(
            f"{named}. {why}. If production uses such a file, compare its services, variables and volumes with [app]."
        )
    return candidates[0] if candidates else None


def list_own_services(
    project: ProjectFiles, composed: ComposeProject, dockerfile: str, target: str
) -> list[ComposeService]:
    """Return the services that run the application's image.  A file may name it only as it is published."""
    services = composed.services
    built = [service for service in services if service.dockerfile and service.dockerfile == dockerfile]
    if any(service.target == target for service in built):
        built = [service for service in built if service.target in (target, "") or _is_background(service)]
    if not built:
        others = [
            service for service in services if not service.kind and (not service.dockerfile or service.context == ".")
        ]
        names = {path.partition("/")[0] for path in project.list_paths() if path.endswith(".py")}
        names.add(str(find_nested_table(read_document(project, "pyproject.toml"), "project").get("name")))
        built = [service for service in others if WEB_NAME.search(service.name) or service.program in names]
        built = built or [service for service in others if service.dockerfile]
    images = [service.image for service in built if service.image]
    files = {(service.dockerfile, service.target) for service in built if service.dockerfile}
    return [
        service
        for service in services
        if (service.dockerfile, service.target) in files or (service.image in images and not service.dockerfile)
    ]


def list_compose_processes(
    project: ProjectFiles, composed: ComposeProject, own: Sequence[ComposeService], draft: ProjectDescription
) -> list[Process]:
    """Return the processes among the application's `own` services, and account for every other service."""
    awaited = {
        str(name)
        for service in composed.services
        for name, condition in service.read_table("depends_on").items()
        if find_nested_table(condition).get("condition") == "service_completed_successfully"
    }
    profiles = list_active_profiles(project, composed)
    web = _choose_web([service for service in own if not _is_release(service, awaited)], profiles)
    profiles.update(web.profiles if web else ())
    processes = []
    draft.left_out += composed.passed_over
    for service in _sort_by_dependency(composed.services):
        label = f"the service {service.name} of {composed.path}"
        if service is web:
            processes.append(Process(service.name, composed.path, "web", service.command, service))
        elif service not in own and service.kind:
            draft.guesses.append(f"In place of {label}, there is {_REPLACEMENTS[service.kind]}.")
            if service.kind == "proxy":
                draft.left_out.append(f"the configuration of {label}, such as its redirects and the folders it serves.")
        elif service not in own:
            draft.left_out.append(f"{label}. It has another image. If you need it, run it elsewhere.")
        elif objection := _find_objection(service, profiles, is_release=_is_release(service, awaited)):
            draft.left_out.append(f"{label}. {objection}.")
        else:
            role: Role = "release" if _is_release(service, awaited) else "worker"
            processes.append(Process(service.name, composed.path, role, service.command, service))
    return processes


def _sort_by_dependency(services: Sequence[ComposeService]) -> list[ComposeService]:
    """Put each service behind those that it depends on, so that release steps keep their order."""
    by_name = {service.name: service for service in services}
    ordered = list[ComposeService]()

    def visit(name: str) -> None:
        if service := by_name.pop(name, None):
            for needed in service.read_table("depends_on") or as_list(service.settings.get("depends_on")):
                visit(str(needed))
            ordered.append(service)

    for service in services:
        visit(service.name)
    return ordered


def _is_release(service: ComposeService, awaited: set[str]) -> bool:
    only_migrates = MIGRATES.search(re.split(r"&&|;", service.command)[-1])
    return service.name in awaited or bool(RELEASE_NAME.search(service.name) or only_migrates)


def _is_background(service: ComposeService) -> bool:
    runs_queue = re.search(r"\b(celery|rq ?worker|dramatiq|huey\w*|qcluster|taskiq)\b", service.command)
    return not SERVER.search(service.command) and bool(WORKER_NAME.search(service.name) or runs_queue)


def _choose_web(services: Sequence[ComposeService], profiles: set[str]) -> ComposeService | None:
    def rank(service: ComposeService) -> tuple[bool, ...]:
        is_active = not service.profiles or not profiles.isdisjoint(service.profiles)
        is_server = not service.command or bool(SERVER.search(service.command))
        return is_active, bool(WEB_NAME.search(service.name)), is_server, bool(service.ports)

    return max((service for service in services if not _is_background(service)), key=rank, default=None)


def _find_objection(service: ComposeService, profiles: set[str], *, is_release: bool) -> str:
    """Return why a service of the application's image is no worker and no release step, or an empty text."""
    command = f"{service.entrypoint or ''} {service.command}".strip()
    if service.profiles and profiles.isdisjoint(service.profiles):
        key = "app.migrate" if is_release else "[app.workers]"
        return f"It starts only with the profile {service.profiles[0]}. If production uses it, add it to {key}"
    if 0 in (service.settings.get("scale"), service.read_table("deploy").get("replicas")):
        return "It is scaled to 0"
    if not command:
        return "It has no command of its own. If it is a worker, add its command to [app.workers]"
    if DEVELOPMENT_COMMAND.search(command) or DEVELOPMENT_NAME.search(service.name):
        return "It is for development. If production needs it, add a command for that to [app.workers]"
    if is_release:
        return ""
    is_worker = bool(WORKER_NAME.search(service.name))
    if "flower" in f"{service.name} {command}" or SERVER.search(command) or (service.ports and not is_worker):
        return "It is a second server, and the web entry serves only one"
    if not _is_background(service) and (service.settings.get("restart") == "no" or _ONE_OFF.search(service.name)):
        return "It seems to run only once. Use `flightmode run` for that, or add it to app.migrate"
    return ""


def list_platform_processes(image: ProjectImage) -> Iterator[Process]:
    """Yield the processes of the platform's file that names the image."""
    declared = image.declared
    for name, command in () if declared.is_from_compose else declared.commands.items():
        if name == declared.web_name:
            yield Process(name, declared.named_by, "web", command)
        elif command:
            yield Process(name, declared.named_by, "release" if RELEASE_NAME.search(name) else "worker", command)


def list_procfile_processes(project: ProjectFiles) -> Iterator[Process]:
    """Raises ProjectUnfit."""
    roles: dict[str, Role] = {"web": "web", "release": "release"}
    for name, command in read_procfile_as_written(project).items():
        yield Process(name, "the Procfile", roles.get(name, "worker"), command)
