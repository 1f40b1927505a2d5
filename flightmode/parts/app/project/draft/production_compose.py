"""Chooses the Compose files that describe production, and tells what each of their services is."""

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.compose_files import (
    find_override_file,
    find_usual_beside,
    find_usual_file,
    is_for_production,
    list_folders_above,
    list_postgres_files,
    list_production_files,
    locate,
    merge_settings,
)
from flightmode.parts.app.project.draft.compose_syntax import as_list, format_declared_command, read_env_file
from flightmode.parts.app.project.draft.platform_files import read_compose_services
from flightmode.parts.app.project.draft.value_kinds import DEVELOPMENT_COMMAND, DEVELOPMENT_NAME
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table

_KINDS: Final = {
    "database": re.compile(r"postgres(ql)?|postgis|pgvector|timescaledb(-ha)?|pgbouncer|pgautoupgrade"),
    "queue": re.compile(r"redis(-stack(-server)?)?|valkey|keydb|dragonfly"),
    "proxy": re.compile(r"nginx[\w-]*|traefik|caddy[\w-]*|haproxy|certbot|acme-companion|https-portal"),
}
"""The programs whose work the cluster does, by the name of their image."""


@dataclass(frozen=True, slots=True)
class ComposeService:
    """One service, in the form of compose_syntax.py."""

    name: str
    path: str
    """The file from whose folder its paths start."""
    settings: Mapping[str, Any]
    directory: str = "."
    """The project's directory in the repository, if the file lies outside it."""

    def locate(self, name: object) -> str:
        """Return the path from the project's directory to something that the service names."""
        path = locate(self.path, name)
        return path if self.directory == "." else _shorten(path, self.directory)

    def read_table(self, key: str) -> dict[str, Any]:
        return find_nested_table(self.settings, key)

    @property
    def command(self) -> str:
        return format_declared_command(self.settings.get("command")).replace("$$", "$")

    @property
    def entrypoint(self) -> str | None:
        """None leaves the image's."""
        declared = self.settings.get("entrypoint")
        return None if declared is None else format_declared_command(declared).replace("$$", "$")

    @property
    def image(self) -> str:
        return str(self.settings.get("image") or "")

    @property
    def program(self) -> str:
        """The image's name, without its owner and its tag."""
        return re.split("[:@]", self.image.rpartition("/")[2])[0]

    @property
    def context(self) -> str:
        return self.locate(self.read_table("build").get("context") or ".")

    @property
    def dockerfile(self) -> str:
        """It is empty for a service that is not built."""
        if self.settings.get("build") is None:
            return ""
        name = self.read_table("build").get("dockerfile") or "Dockerfile"
        return self.locate(posixpath.join(self.read_table("build").get("context") or ".", name))

    @property
    def target(self) -> str:
        return str(self.read_table("build").get("target") or "")

    @property
    def ports(self) -> tuple[int, ...]:
        """The TCP ports inside the container."""
        ports = (port.removesuffix("/tcp") for port in (*self.read_table("ports"), *self.read_table("expose")))
        return tuple(int(port) for port in ports if port.isdecimal() and 0 < int(port) < 2**16)

    @property
    def profiles(self) -> list[str]:
        return list(map(str, as_list(self.settings.get("profiles"))))

    @property
    def kind(self) -> str:
        """`database`, `queue` or `proxy`, or else an empty text."""
        names = (self.program, self.name) if self.dockerfile else (self.program,)
        return next((kind for kind, pattern in _KINDS.items() if any(map(pattern.fullmatch, names))), "")

    @property
    def development_sign(self) -> str:
        """The words which show that it runs the project for development."""
        if not self.dockerfile or self.profiles:
            return ""
        if sign := DEVELOPMENT_COMMAND.search(self.command):
            return sign[0]
        if DEVELOPMENT_NAME.search(self.target):
            return f"target: {self.target}"
        mounts = ((source, target) for target, source in self.read_table("volumes").items() if source.startswith("."))
        return next((f"{source}:{target}" for source, target in mounts if self.locate(source) == self.context), "")


@dataclass(frozen=True, slots=True)
class ComposeProject:
    """The services that `docker compose up` starts with some files."""

    path: str
    services: tuple[ComposeService, ...]
    development_sign: str = ""
    """It is set if the project's only Compose file is for development."""
    passed_over: tuple[str, ...] = ()
    """What the files beside it declare and production does not use, each with the reason."""

    @property
    def is_for_project(self) -> bool:
        """A file outside the project's directory may be another program's, unless it builds that directory."""
        built = (service for service in self.services if service.dockerfile)
        is_built = any(service.context == "." or not service.dockerfile.startswith("../") for service in built)
        return is_built or not self.path.startswith("../")


def list_compose_projects(project: ProjectFiles) -> list[ComposeProject]:
    """Return those of the files for production, or else that of the usual file.  Unreadable files have no services.

    The folders above the project's count too.  The likeliest is first.
    """
    by_path = {composed.path: composed for composed in _read_production_files(project) or _read_usual_file(project)}
    directory = (project.repository or project).directory
    for way, folder in list_folders_above(project).items():
        moved = [_move_above(composed, way, directory) for composed in _read_production_files(folder)]
        if not any(composed.is_for_project and composed.path.startswith("../") for composed in moved):
            moved += (_move_above(composed, way, directory) for composed in _read_usual_file(folder))
        by_path |= {composed.path: composed for composed in moved if composed.path.startswith("../")}
    return sorted(by_path.values(), key=lambda file: (bool(file.development_sign), not is_for_production(file.path)))


def _read_production_files(project: ProjectFiles) -> list[ComposeProject]:
    return [_read_for_production(project, path, usual) for path, usual in list_production_files(project).items()]


def _read_usual_file(project: ProjectFiles) -> list[ComposeProject]:
    """The cluster runs PostgreSQL, so a file that is named for it takes the place of a usual one without it."""
    usual = [_read_usual(project, path)] if (path := find_usual_file(project)) else []
    if any(service.kind == "database" for composed in usual for service in composed.services):
        return usual
    for path in list_postgres_files(project):
        composed = _read_for_production(project, path, find_usual_beside(project, path))
        # It may hold only the database and its tools, for an application that runs outside Compose.
        names = {"app", "web", *(service.name for other in usual for service in other.services)}
        has_application = any(
            not service.kind and (service.dockerfile or service.name in names) for service in composed.services
        )
        if has_application and any(service.kind == "database" for service in composed.services):
            return [replace(composed, development_sign=_find_development_sign(composed.services))]
    return usual


def _move_above(composed: ComposeProject, way: str, directory: str) -> ComposeProject:
    """Return files that were read in a folder above as they are seen from the project's `directory`."""
    path = _shorten(way + composed.path, directory)
    services = tuple(replace(service, path=path, directory=directory) for service in composed.services)
    return replace(composed, path=path, services=services)


def _shorten(path: str, directory: str) -> str:
    """A path from the directory may leave it and come back, as ../backend/Dockerfile does."""
    return posixpath.relpath(f"/repository/{directory}/{path}", f"/repository/{directory}")


def _read_for_production(project: ProjectFiles, path: str, usual_path: str) -> ComposeProject:
    """Such a file is complete, or it holds only what differs from the usual one."""
    own = read_compose_services(project, path)
    usual = read_compose_services(project, usual_path)
    if any(not service or not service.keys() & {"image", "build"} for service in own.values()):
        return ComposeProject(path, _list_services(path, merge_settings(usual, own)))
    for name, service in own.items():
        if "build" in service and "image" not in service and "context" not in find_nested_table(service, "build"):
            build = find_nested_table(usual, name).get("build")
            own[name] = merge_settings({"build": build}, service)
    others = ", ".join(str(name) for name in usual if name not in own)
    note = f"{others} of {usual_path}. {path} is complete in itself, and lacks them."
    return ComposeProject(path, _list_services(path, own), passed_over=(note,) if others else ())


def _read_usual(project: ProjectFiles, path: str) -> ComposeProject:
    """Compose adds the override file by itself.  Many projects keep their settings for development there."""
    usual = read_compose_services(project, path)
    services = _list_services(path, usual)
    composed = ComposeProject(path, services, _find_development_sign(services))
    if not (override := find_override_file(project, path)):
        return composed
    merged = _list_services(path, merge_settings(usual, read_compose_services(project, override)))
    if sign := _find_development_sign(merged):
        return replace(composed, passed_over=(f"{override}. It is for development: `{sign}`.",))
    return ComposeProject(path, merged)


def _list_services(path: str, services: Mapping[str, Any]) -> tuple[ComposeService, ...]:
    return tuple(ComposeService(str(name), path, settings) for name, settings in services.items() if settings)


def _find_development_sign(services: tuple[ComposeService, ...]) -> str:
    return next(filter(None, (service.development_sign for service in services)), "")


def list_active_profiles(project: ProjectFiles, composed: ComposeProject) -> set[str]:
    """Return the profiles for production, and those that .env or its example turns on."""
    profiles = {"prod", "production"}
    for name in (".env", ".env.example"):
        try:
            values = read_env_file(project.repository or project, locate(composed.path, name))
        except ProjectUnfit:
            continue
        profiles.update(values.get("COMPOSE_PROFILES", "").split(","))
    return profiles
