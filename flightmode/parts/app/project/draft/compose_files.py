"""Finds a project's Compose files, and reads their services with `include` and `extends`."""

import posixpath
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from flightmode.parts.app.project.draft.compose_syntax import (
    as_list,
    interpolate,
    interpolate_env_file,
    normalize_service,
)
from flightmode.parts.app.project.draft.value_kinds import DEVELOPMENT_NAME, PLACEHOLDER_VALUE
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.yaml_documents import OverridingTable, read_yaml_documents

_BASE_NAMES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_WITH_COMMANDS: Final = re.compile(r"(docker-)?compose([.-]prod(uction)?)?\.ya?ml")
_FOR_PRODUCTION: Final = re.compile(
    r"([\w-]+/){0,2}((docker-)?compose[._-])?prod(uction)?\.ya?ml|([\w-]+/)?prod(uction)?/(docker-)?compose\.ya?ml"
    r"|(docker-)?compose[._-](deploy|live)\.ya?ml"
)
_FOR_POSTGRES: Final = re.compile(r"(docker-)?compose[._-](postgres(ql)?|pg|psql|pgsql)\.ya?ml")
_ANY_NAME: Final = re.compile(r"(^|/)(docker-)?compose([._-][\w.-]+)?\.ya?ml$")
_USUAL_FOLDERS: Final = ("", "docker/", ".docker/", "deploy/", "deployment/")
_COMPOSE_CONTENT: Final = re.compile(rb"(?ms)^(\xef\xbb\xbf)?services:.*\b(build|image|command|extends):")
"""Tells a Compose file from another program's production.yml, also if it can't be parsed."""
_REMOTE_OR_VARIABLE: Final = re.compile(r"[:$]|^~")


def list_command_files(project: ProjectFiles) -> list[str]:
    """Return the files whose commands a build from source may use.  Those for production come first."""
    return sorted(filter(_WITH_COMMANDS.fullmatch, project.list_paths()), key=lambda path: "prod" not in path)


def list_production_files(project: ProjectFiles) -> dict[str, str]:
    """Return each file for production, with the usual file beside it, or else with itself."""
    pairs = {}
    for path in sorted(filter(_FOR_PRODUCTION.fullmatch, project.list_paths()), key=lambda path: "prod" not in path):
        if "compose" in path or _COMPOSE_CONTENT.search(_read_bytes(project, path)):
            pairs[path] = find_usual_beside(project, path)
    return pairs


def list_postgres_files(project: ProjectFiles) -> list[str]:
    """Return the files that are named for PostgreSQL, as in a project that also runs with SQLite."""
    paths = project.list_paths()
    return [path for folder in _USUAL_FOLDERS for path in paths if _FOR_POSTGRES.fullmatch(path.removeprefix(folder))]


def find_usual_beside(project: ProjectFiles, path: str) -> str:
    """Return the usual file in the folder of another, or else that other."""
    return next(filter(project.has_file, (locate(path, name) for name in _BASE_NAMES)), path)


def list_unread_files(project: ProjectFiles, read_paths: Sequence[str]) -> list[str]:
    """Return the other Compose files, except those for development and those that a read one names."""
    usual = [find_usual_beside(project, path) for path in read_paths]
    known = {*read_paths, *usual, *(find_override_file(project, path) for path in usual)}
    named = {
        locate(path, name.decode())
        for path in known
        for name in re.findall(rb"(?m)(?:file:|path:|^ *-|\[|,) *[\"']?([\w./-]+\.ya?ml)", _read_bytes(project, path))
    }
    others = (path for path in project.list_paths() if _ANY_NAME.search(path) and path not in known | named)
    return [path for path in others if not DEVELOPMENT_NAME.search(re.sub("[./]", "-", path))]


def _read_bytes(project: ProjectFiles, path: str) -> bytes:
    return project.files.get(project.path_from_root(path), b"")


def is_for_production(path: str) -> bool:
    """Whether the path of a Compose file says so."""
    return bool(_FOR_PRODUCTION.search(path))


def list_folders_above(project: ProjectFiles) -> dict[str, ProjectFiles]:
    """Return the repository as seen from each folder above the project's, by the way there.  The nearest is first."""
    if (repository := project.repository) is None:
        return {}
    ways = ("../" * steps for steps in range(1, repository.directory.count("/") + 2))
    return {way: ProjectFiles(repository.files, repository.path_from_root(way)) for way in ways}


def find_usual_file(project: ProjectFiles) -> str:
    """Return the file that Compose reads without an option, or an empty text."""
    return next(filter(project.has_file, (folder + name for folder in _USUAL_FOLDERS for name in _BASE_NAMES)), "")


def find_override_file(project: ProjectFiles, usual: str) -> str:
    """Return the file that Compose adds to the usual one, or an empty text."""
    stem = usual.rpartition(".")[0]
    return next(filter(project.has_file, (f"{stem}.override.yaml", f"{stem}.override.yml")), "")


@dataclass(slots=True)
class ComposeReader:
    """Follows `include` and `extends`, as far as they stay in the project's commit."""

    project: ProjectFiles
    incomplete: set[str] = field(default_factory=set)
    """The files that name a remote file, one outside the project, or one that depends on a variable."""

    def read_services(self, path: str, includers: tuple[str, ...] = ()) -> dict[str, Any]:
        """Return a file's services by name.  One with `!reset` is None.  Raises ProjectUnfit."""
        if path in includers:
            raise self.project.build_unreadable_error(path, "it includes itself")
        document = _read_document(self.project, path)
        included = dict[str, Any]()
        for entry in as_list(document.get("include")):
            for name in as_list(entry.get("path") if isinstance(entry, dict) else entry):
                if other := self._find_file(path, name):
                    services = self.read_services(other, (*includers, path))
                    moved = {key: _move(service, other, path) for key, service in services.items()}
                    included = merge_settings(included, moved)
        services = merge_settings(included, document["services"])
        return {name: self._extend(path, service, services, ()) for name, service in services.items()}

    def _extend(self, path: str, service: Any, siblings: Mapping[str, Any], visited: tuple[str, ...]) -> Any:
        """Return a service of that file, with the settings of the one that it extends."""
        if not (reference := find_nested_table(service).get("extends")):
            return service
        own = {key: value for key, value in service.items() if key != "extends"}
        table = reference if isinstance(reference, dict) else {"service": reference}
        other = self._find_file(path, table["file"]) if "file" in table else path
        if other is None:
            return own
        if other != path:
            siblings = _read_document(self.project, other)["services"]
        name = str(table.get("service"))
        if name not in siblings and path in self.incomplete:
            return own
        if name not in siblings or f"{other}:{name}" in visited:
            problem = f"it extends the service {name}, which is missing or extends itself"
            raise self.project.build_unreadable_error(path, problem)
        inherited = self._extend(other, siblings[name], siblings, (*visited, f"{other}:{name}"))
        return merge_settings(_move(inherited, other, path), own)

    def _find_file(self, path: str, name: object) -> str | None:
        """Return the file that the one at `path` names.  None if it is valid for the commit to lack it."""
        other = locate(path, interpolate(str(name), {}))
        if self.project.has_file(other):
            return other
        is_outside = self.project.path_from_root(other).startswith(("../", "/"))
        if not is_outside and not _REMOTE_OR_VARIABLE.search(str(name)):
            raise self.project.build_unreadable_error(path, f"it needs {name}, which is not in the project's commit")
        self.incomplete.add(path)
        return None


def merge_settings(earlier: Any, later: Any) -> Any:
    """Merge as Compose does for the settings that are read here: mappings by key, and all else by replacement."""
    if not isinstance(earlier, dict) or not isinstance(later, dict) or isinstance(later, OverridingTable):
        return later
    return earlier | {key: merge_settings(earlier.get(key), value) for key, value in later.items()}


def read_known_variables(project: ProjectFiles, path: str) -> dict[str, str]:
    """Return the variables of the .env beside a Compose file, unless that is for development.  Raises ProjectUnfit."""
    known = interpolate_env_file(project, locate(path, ".env"), {})
    return {} if any(map(PLACEHOLDER_VALUE.search, known.values())) else known


def _read_document(project: ProjectFiles, path: str) -> dict[str, Any]:
    """Return the file's documents as one, with each service in the form of compose_syntax.py."""
    known = read_known_variables(project, path)
    merged: dict[str, Any] = {"services": {}}
    for document in read_yaml_documents(project, path):
        services = document.get("services") or {}
        if not isinstance(services, dict) or not all(isinstance(value, dict | None) for value in services.values()):
            raise project.build_unreadable_error(path, "`services` must map each name to that service's settings")
        services = {name: service and normalize_service(service, known) for name, service in services.items()}
        merged = merge_settings(merged, document | {"services": services})
    return merged


def _move(service: Any, source: str, target: str) -> Any:
    """Return a service of the file `source` as the file `target` would write it."""
    if not service or posixpath.dirname(source) == posixpath.dirname(target):
        return service

    def move(name: object) -> str:
        return posixpath.relpath(f"/{locate(source, name)}", f"/{posixpath.dirname(target)}")

    moved = dict(service)
    if build := find_nested_table(service, "build"):
        moved["build"] = build | {"context": move(build.get("context", "."))}
    if env_files := find_nested_table(service, "env_file"):
        moved["env_file"] = dict.fromkeys(map(move, env_files), True)
    return moved


def locate(path: str, name: object) -> str:
    """Return the path of something that the file at `path` names."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(path), str(name)))
