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
    lists = {each: _list_pins(read_versions(project, each)) for each in others}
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
    """Say for each requirement that the locked versions don't meet what the lock has."""
    unmet = []
    for each in wanted:
        locked = versions.get(canonicalize_name(each.name))
        if each.marker and not each.marker.evaluate(_build_marker_environment(python)):
            continue
        if locked is None:
            unmet.append(f"the lock lacks {each.name}")
        elif locked and not any(each.specifier.contains(one, prereleases=True) for one in locked):
            has = " and ".join(sorted(locked))
            unmet.append(f"{each.name}{each.specifier} is asked for, but the lock has {has}")
    return unmet


def _build_marker_environment(python: PythonRange) -> dict[str, str]:
    version = f"3.{python.choose_minor()}"
    return LINUX | {"python_version": version, "python_full_version": f"{version}.20"}


def _list_pins(versions: Mapping[str, set[str]]) -> list[Requirement]:
    """A lock with several versions of a package has them for different machines."""
    pins = (f"{n}=={min(each)}" if len(each) == 1 else n for n, each in versions.items())
    return list(requirements.parse_requirements(pins))


def _find_staleness(project: ProjectFiles, lock: str, python: PythonRange, versions: Mapping[str, set[str]]) -> str:
    root = project.root
    if lock == "uv.lock":
        changed = stale_uv_lock.find_changes(root, python.list_minors())
        return f"they differ in {', '.join(changed)}" if changed else ""
    if lock == "Pipfile.lock":
        meta = find_nested_table(root.read_json(lock), "_meta")
        written = find_nested_table(meta, "hash").get("sha256")
        # Pipenv adds its default source to a Pipfile that names none.
        hashes = _hash_pipfile({"source": meta.get("sources")} | root.read_toml("Pipfile"))
    elif lock == "poetry.lock":
        written = find_nested_table(root.read_toml(lock), "metadata").get("content-hash")
        hashes = _hash_for_poetry(root.read_toml("pyproject.toml"))
    else:
        metadata = find_nested_table(root.read_toml(lock), "metadata")
        if "content_hash" not in metadata or "lock_inputs" in metadata:
            wanted = requirements.read_dependencies(project)
            return "; ".join(find_unmet_requirements(wanted, versions, python)[:3])
        written = metadata["content_hash"].removeprefix("sha256:")
        hashes = iter(_hash_for_pdm(root.read_toml("pyproject.toml")))
    return "" if written in set(hashes) else "its packages have changed since"


def _hash_json(value: object, *, is_compact: bool = False) -> str:
    separators = (",", ":") if is_compact else None
    text = json.dumps(value, sort_keys=True, separators=separators, default=str)
    return hashlib.sha256(text.encode()).hexdigest()


def _pick_keys(table: Mapping[str, Any], *keys: str) -> dict[str, Any]:
    return {key: table[key] for key in keys if key in table}


def _hash_for_poetry(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the hash with `[dependency-groups]`, and the one of Poetry before 2.3 without them."""
    oldest = ("dependencies", "dev-dependencies", "extras", "source")
    own = _pick_keys(find_nested_table(document, "tool", "poetry"), *oldest, "group")
    project = _pick_keys(
        find_nested_table(document, "project"), "requires-python", "dependencies", "optional-dependencies"
    )
    for groups in (find_nested_table(document, "dependency-groups"), {}):
        standard = {k: v for k, v in {"project": project, "dependency-groups": groups}.items() if v}
        whole = {**standard, "tool": {"poetry": own}} if standard else dict.fromkeys(oldest) | own
        yield _hash_json(whole)


def _hash_pipfile(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the hashes with names as written, and in the normal form of newer Pipenvs."""
    settings = ("source", "requires", "scripts", "pipfile", "pipenv", "default", "develop")
    groups = {key: value for key, value in document.items() if key not in settings}
    groups["default"], groups["develop"] = (groups.pop("packages", {}), groups.pop("dev-packages", {}))
    normal = {key: {canonicalize_name(n): v for n, v in g.items()} for key, g in groups.items()}
    meta = {"sources": document["source"], "requires": document.get("requires", {})}
    for each in (groups, normal):
        yield _hash_json({"_meta": meta, **each}, is_compact=True)


def has_old_pdm_hash(root: ProjectFiles) -> bool:
    """Say whether pdm.lock has the hash of a PDM before 2.16, which newer ones call stale."""
    written = find_nested_table(root.read_toml("pdm.lock"), "metadata").get("content_hash")
    _, old = _hash_for_pdm(root.read_toml("pyproject.toml"))
    return bool(written == f"sha256:{old}")


def _hash_for_pdm(document: Mapping[str, Any]) -> tuple[str, str]:
    """Return today's hash, and the one of PDM before 2.16."""
    project, own = (find_nested_table(document, "project"), find_nested_table(document, "tool", "pdm"))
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
