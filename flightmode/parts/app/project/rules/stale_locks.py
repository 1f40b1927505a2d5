"""Refuses a lock file that does not match what the project asks for.

Poetry, Pipenv and PDM write a hash of their input into the lock.  Each hash is computed here too,
so that `check` needs neither these tools nor a network.
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from flightmode.errors import LockStale
from flightmode.parts.app.project.rules import requirements, stale_uv_lock
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.lock_files import LINUX, LOCK_FILES, find_lock_files, read_versions
from flightmode.parts.app.project.rules.python_version import PythonRange
from flightmode.shell_template import sh

RENEW: Final = {
    "uv.lock": "uv lock",
    "poetry.lock": "poetry lock",
    "pdm.lock": "pdm lock --update-reuse",
    "Pipfile.lock": "pipenv lock",
    "pylock.toml": "uv pip compile pyproject.toml -o pylock.toml",
}
"""The command that renews each lock."""


def refuse_stale_lock(project: ProjectFiles, python: PythonRange) -> None:
    """Raise LockStale unless the first lock is fresh, and every other list agrees with it."""
    lock, *others = find_lock_files(project)
    source = "Pipfile" if lock == "Pipfile.lock" else "pyproject.toml"
    if lock != "pylock.toml" and not project.root.has_file(source):
        text = f"{lock} has no {source} beside it.\nCommit that file, or remove the lock."
        raise LockStale(text, hint=sh(t"git rm {lock}"))
    versions = read_versions(project, lock)
    if why := _find_staleness(project, lock, python, versions):
        text = f"{lock} is older than {source}: {why}.\nRun `{RENEW[lock]}`, and commit {lock}."
        raise LockStale(text, hint=RENEW[lock])
    lists = {other: _list_pins(read_versions(project, other)) for other in others}
    if file := requirements.find_requirements_file(project):
        lines = requirements.read_lines(project, file)
        lists[project.path_from_root(file)] = list(requirements.parse_requirements(lines))
    if lock == "Pipfile.lock":
        lists["pyproject.toml"] = requirements.read_dependencies(project)
    for file, wanted in lists.items():
        if why := "; ".join(find_unmet_requirements(wanted, versions, python)[:3]):
            raise LockStale(
                f"{file} and {lock} disagree: {why}.\nKeep only the file that you use, or write "
                "one from the other again. Then commit.",
                hint=RENEW[lock] if file == "pyproject.toml" else sh(t"git log -3 -- {file} {lock}"),
            )
    for file in map(project.path_from_root, filter(project.has_file, LOCK_FILES)):
        if file not in (lock, *others):
            text = f"{file} is not used, because its workspace has {lock}.\nRemove it, and commit."
            raise LockStale(text, hint=sh(t"git rm {file}"))


def find_unmet_requirements(
    wanted: Iterable[Requirement], versions: Mapping[str, set[str]], python: PythonRange
) -> list[str]:
    """Return a sentence for each requirement that the locked versions don't meet."""
    unmet = []
    for requirement in wanted:
        locked = versions.get(canonicalize_name(requirement.name))
        if requirement.marker and not requirement.marker.evaluate(_build_marker_environment(python)):
            continue
        if locked is None:
            unmet.append(f"the lock lacks {requirement.name}")
        elif locked and not any(requirement.specifier.contains(version, prereleases=True) for version in locked):
            has = " and ".join(sorted(locked))
            unmet.append(f"{requirement.name}{requirement.specifier} is asked for, but the lock has {has}")
    return unmet


def has_old_pdm_hash(root: ProjectFiles) -> bool:
    """Say whether pdm.lock has the hash of a PDM before 2.16, which newer ones call stale."""
    stored_hash = find_nested_table(root.read_toml("pdm.lock"), "metadata").get("content_hash")
    _, old = _hash_for_pdm(root.read_toml("pyproject.toml"))
    return bool(stored_hash == f"sha256:{old}")


def _build_marker_environment(python: PythonRange) -> dict[str, str]:
    version = f"3.{python.choose_minor()}"
    return LINUX | {"python_version": version, "python_full_version": f"{version}.20"}


def _list_pins(versions: Mapping[str, set[str]]) -> list[Requirement]:
    """A lock with several versions of a package has them for different machines."""
    pins = (f"{name}=={min(locked)}" if len(locked) == 1 else name for name, locked in versions.items())
    return list(requirements.parse_requirements(pins))


def _find_staleness(project: ProjectFiles, lock: str, python: PythonRange, versions: Mapping[str, set[str]]) -> str:
    """Return how the lock differs from its source, or an empty string if it is fresh."""
    root = project.root
    if lock == "uv.lock":
        changed = stale_uv_lock.find_changes(root, python.list_minors())
        return f"they differ in {', '.join(changed)}" if changed else ""
    if lock == "Pipfile.lock":
        meta = find_nested_table(root.read_json(lock), "_meta")
        stored_hash = find_nested_table(meta, "hash").get("sha256")
        # Pipenv adds its default source to a Pipfile that names none.
        valid_hashes = _hash_pipfile({"source": meta.get("sources")} | root.read_toml("Pipfile"))
    elif lock == "poetry.lock":
        stored_hash = find_nested_table(root.read_toml(lock), "metadata").get("content-hash")
        valid_hashes = _hash_for_poetry(root.read_toml("pyproject.toml"))
    else:
        metadata = find_nested_table(root.read_toml(lock), "metadata")
        if "content_hash" not in metadata or "lock_inputs" in metadata:
            wanted = requirements.read_dependencies(project)
            return "; ".join(find_unmet_requirements(wanted, versions, python)[:3])
        stored_hash = metadata["content_hash"].removeprefix("sha256:")
        valid_hashes = iter(_hash_for_pdm(root.read_toml("pyproject.toml")))
    return "" if stored_hash in set(valid_hashes) else "its packages have changed since"


def _hash_for_poetry(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the hash with `[dependency-groups]`, and the one of Poetry before 2.3 without them."""
    oldest = ("dependencies", "dev-dependencies", "extras", "source")
    own = _pick_keys(find_nested_table(document, "tool", "poetry"), *oldest, "group")
    project = _pick_keys(
        find_nested_table(document, "project"), "requires-python", "dependencies", "optional-dependencies"
    )
    for groups in (find_nested_table(document, "dependency-groups"), {}):
        standard = {key: table for key, table in {"project": project, "dependency-groups": groups}.items() if table}
        whole = {**standard, "tool": {"poetry": own}} if standard else dict.fromkeys(oldest) | own
        yield _hash_json(whole)


def _hash_pipfile(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the hashes with names as written, and in the normal form of newer Pipenvs."""
    settings = ("source", "requires", "scripts", "pipfile", "pipenv", "default", "develop")
    groups = {key: value for key, value in document.items() if key not in settings}
    groups["default"] = groups.pop("packages", {})
    groups["develop"] = groups.pop("dev-packages", {})
    normal = {
        key: {canonicalize_name(name): version for name, version in group.items()} for key, group in groups.items()
    }
    meta = {"sources": document["source"], "requires": document.get("requires", {})}
    for packages in (groups, normal):
        yield _hash_json({"_meta": meta, **packages}, is_compact=True)


def _hash_for_pdm(document: Mapping[str, Any]) -> tuple[str, str]:
    """Return today's hash, and the one of PDM before 2.16."""
    project = find_nested_table(document, "project")
    own = find_nested_table(document, "tool", "pdm")
    groups = dict[str, list[Any]]()
    for table in (find_nested_table(document, "dependency-groups"), find_nested_table(own, "dev-dependencies")):
        for name, lines in table.items():
            groups.setdefault(canonicalize_name(name), []).extend(lines)
    shared = (
        {"dependencies": [], "optional-dependencies": {}, "requires-python": ""}
        | _pick_keys(project, "dependencies", "optional-dependencies", "requires-python")
        | {"sources": own.get("source", [])}
    )
    resolution = own.get("resolution", {})
    old = {"dev-dependencies": own.get("dev-dependencies", {})}
    old["overrides"] = own.get("overrides", resolution.get("overrides", {}))
    today = {"dev-dependencies": groups, "resolution": resolution}
    return _hash_json(shared | today), _hash_json(shared | old)


def _hash_json(value: object, *, is_compact: bool = False) -> str:
    separators = (",", ":") if is_compact else None
    text = json.dumps(value, sort_keys=True, separators=separators, default=str)
    return hashlib.sha256(text.encode()).hexdigest()


def _pick_keys(table: Mapping[str, Any], *keys: str) -> dict[str, Any]:
    return {key: table[key] for key in keys if key in table}
