"""Finds a project's lock files, and reads the versions in them."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

from packaging.markers import Marker
from packaging.utils import canonicalize_name

from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table

LOCK_FILES: Final = ("uv.lock", "poetry.lock", "pdm.lock", "Pipfile.lock", "pylock.toml")
LINUX: Final = {"sys_platform": "linux", "platform_system": "Linux", "os_name": "posix"}
"""The values of these environment markers on every machine."""


def find_lock_files(project: ProjectFiles) -> list[str]:
    """Return the lock files in the release's root.  The first one is installed."""
    return list(filter(project.root.has_file, LOCK_FILES))


def read_versions(project: ProjectFiles, lock: str) -> dict[str, set[str]]:
    """Return each package's versions in all groups.  One from git or a path may have none."""
    versions = defaultdict[str, set[str]](set)
    for entry in _read_entries(project.root, lock):
        version = str(entry.get("version", "")).lstrip("=")
        versions[canonicalize_name(entry["name"])].update(filter(None, [version]))
    return dict(versions)


def list_installed(project: ProjectFiles, lock: str) -> set[str]:
    """Return the names of the locked packages that production gets."""
    if lock == "uv.lock":
        return _walk_uv_lock(project)
    entries = list(_read_entries(project.root, lock))
    if lock == "pylock.toml":
        groups = frozenset(project.root.read_toml(lock).get("default-groups", ()))
        return {canonicalize_name(entry["name"]) for entry in entries if _may_install(entry.get("marker"), groups)}
    if lock == "poetry.lock" and not any("groups" in entry for entry in entries):
        return _walk_poetry_lock(project, entries)
    return {canonicalize_name(entry["name"]) for entry in entries if _is_for_production(entry)}


def is_local_package(entry: dict[str, Any]) -> bool:
    """Say whether a package of uv.lock is a directory of the project."""
    return bool(find_nested_table(entry, "source").keys() & {"virtual", "editable", "directory"})


def _read_entries(root: ProjectFiles, lock: str) -> Iterator[dict[str, Any]]:
    if lock != "Pipfile.lock":
        yield from root.read_toml(lock).get("packages" if lock == "pylock.toml" else "package", ())
        return
    for group, packages in root.read_json(lock).items():
        if group != "_meta":
            yield from ({**entry, "name": name, "category": group} for name, entry in packages.items())


def _walk_uv_lock(project: ProjectFiles) -> set[str]:
    """Follow the dependencies from the project, and from its default groups other than `dev`."""
    entries = list(_read_entries(project.root, "uv.lock"))
    pyproject = project.read_toml("pyproject.toml")
    groups = find_nested_table(pyproject, "tool", "uv").get("default-groups", ())
    name = find_nested_table(pyproject, "project").get("name")
    own = [
        entry for entry in entries if (entry["name"] == canonicalize_name(name) if name else is_local_package(entry))
    ]
    needs = [{"name": entry["name"]} for entry in own]
    for package in own:
        for group, listed in find_nested_table(package, "dev-dependencies").items():
            needs += listed if group != "dev" and (groups == "all" or group in groups) else ()
    seen = set[tuple[str, str]]()
    for need in needs:
        for extra in ("", *need.get("extra", ())):
            if (need["name"], extra) in seen:
                continue
            seen.add((need["name"], extra))
            for package in (entry for entry in entries if entry["name"] == need["name"]):
                optional = find_nested_table(package, "optional-dependencies").get(extra, ())
                needs += optional if extra else package.get("dependencies", ())
    return {name for name, _ in seen}


def _may_install(marker: str | None, groups: frozenset[str]) -> bool:
    """Whether a marker of pylock.toml holds without extras on some machine.  The Python is not chosen yet."""
    if not marker:
        return True
    parsed = Marker(marker)
    machines = (
        {"python_version": f"3.{minor}", "python_full_version": f"3.{minor}.20", "platform_machine": processor}
        for minor in range(8, 30)
        for processor in ("x86_64", "aarch64")
    )
    return any(parsed.evaluate({**LINUX, **machine, "dependency_groups": groups}, "lock_file") for machine in machines)


def _walk_poetry_lock(project: ProjectFiles, entries: list[dict[str, Any]]) -> set[str]:
    """Follow the dependencies from the project, because Poetry 1 records no groups."""
    wanted = find_nested_table(project.read_toml("pyproject.toml"), "tool", "poetry", "dependencies")
    waiting = {canonicalize_name(entry["name"]): entry for entry in entries}
    names = list(wanted)
    installed = set[str]()
    for name in map(canonicalize_name, names):
        if (entry := waiting.pop(name, None)) and _is_for_production(entry):
            installed.add(name)
            names += entry.get("dependencies", ())
    return installed


def _is_for_production(entry: dict[str, Any]) -> bool:
    groups = entry.get("groups", [entry.get("category", "main")])
    return not entry.get("optional") and bool({"main", "default"}.intersection(groups))
