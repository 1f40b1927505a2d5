"""Compares uv.lock with pyproject.toml.  The lock holds a copy of what was asked for.

`uv sync --locked` needs the network, and also refuses a lock that was made with another index.
"""

import posixpath
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import product
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.lock_files import LINUX, is_local_package
from flightmode.parts.app.project.rules.requirements import parse_requirements
from flightmode.parts.app.project.rules.uv_workspace import list_members

Table = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class _ComparableRequirement:
    """One requirement, in a form that both files can give."""

    name: str
    extras: frozenset[str]
    origin: object
    """The allowed versions, or the place outside an index."""
    marker: str


def find_changes(root: ProjectFiles, minors: Iterable[int]) -> list[str]:
    """Return the packages that were added, changed or removed since `uv lock`."""
    lock = root.read_toml("uv.lock")
    root_settings = find_nested_table(root.read_toml("pyproject.toml"), "tool", "uv")
    local_packages = {entry["name"]: entry for entry in lock.get("package", ()) if is_local_package(entry)}
    machines = [
        {"python_version": f"3.{minor}", "python_full_version": f"3.{minor}.20", "platform_machine": cpu} | LINUX
        for minor, cpu in product(list(minors)[:8], ("x86_64", "aarch64"))
    ]
    changed = set[str]()
    members = list_members(root)
    for directory in dict.fromkeys([*members, *_list_local_package_dirs(local_packages.values())]):
        document = ProjectFiles(root.files, directory).read_toml("pyproject.toml")
        name = canonicalize_name(find_nested_table(document, "project").get("name", ""))
        if name and name not in local_packages:
            changed.add(name)
            continue
        metadata = find_nested_table(local_packages.get(name, {}), "metadata")
        sources = _read_sources(root_settings, document, is_member=directory in members)
        pairs = list(_pair_extras(find_nested_table(document, "project"), metadata))
        if directory in members:
            pairs += _pair_groups(document, metadata, lock)
        if directory == "." and not root.has_file("uv.toml"):
            for kind in ("override", "constraint"):
                locked = find_nested_table(lock, "manifest").get(f"{kind}s", ())
                pairs.append((root_settings.get(f"{kind}-dependencies", ()), locked, ""))
        for lines, entries, extra in pairs:
            wanted = [_read_declared_requirement(requirement, sources) for requirement in parse_requirements(lines)]
            locked = [_read_locked_requirement(entry, sources) for entry in entries]
            for machine in machines:
                differing = _filter_by_markers(wanted, machine, extra) ^ _filter_by_markers(locked, machine, extra)
                changed |= {difference[0] for difference in differing} - {name}
    return sorted(changed)


def _list_local_package_dirs(entries: Iterable[Table]) -> list[str]:
    """Return where the lock's local packages are.  A dependency on a path need not be a member."""
    return [posixpath.normpath(path) for entry in entries for path in entry["source"].values()]


def _read_sources(root_settings: Table, document: Table, *, is_member: bool) -> Table:
    """Return each package's source.  One that applies only sometimes becomes a list of one."""
    tables = (root_settings if is_member else {}, find_nested_table(document, "tool", "uv"))
    ignored = set(map(canonicalize_name, root_settings.get("no-sources-package", ())))
    sources = dict[str, Any]()
    for package, source in (pair for table in tables for pair in table.get("sources", {}).items()):
        is_conditional = isinstance(source, dict) and source.keys() & {"marker", "extra", "group"}
        if not root_settings.get("no-sources") and canonicalize_name(package) not in ignored:
            sources[canonicalize_name(package)] = [source] if is_conditional else source
    return sources


def _pair_extras(project: Table, metadata: Table) -> Iterator[tuple[Any, Any, str]]:
    """Yield each list of `[project]`, the lock's copy of it, and the extra that selects it."""
    if not project or "dependencies" in project.get("dynamic", ()):
        return
    name = canonicalize_name(project.get("name", ""))
    locked = metadata.get("requires-dist", ())
    always = project.get("dependencies", [])
    named = find_nested_table(project, "optional-dependencies")
    extras: Table = {canonicalize_name(extra): lines for extra, lines in named.items()}
    # Some build backends replace `shop[web]` in an extra of shop with the packages of `web`.
    is_flat = not any(entry["name"] == name for entry in locked)
    yield always, locked, ""
    for extra, lines in extras.items():
        yield always + (_expand_extra(extras, extra, name) if is_flat else lines), locked, extra


def _expand_extra(extras: Table, extra: str, project: str) -> list[str]:
    lines = list[str]()
    names = [extra]
    for name in names:
        for requirement in parse_requirements(extras.get(name, ())):
            if canonicalize_name(requirement.name) == project:
                names += set(map(canonicalize_name, requirement.extras)).difference(names)
            else:
                lines.append(str(requirement))
    return lines


def _pair_groups(document: Table, metadata: Table, lock: Table) -> Iterator[tuple[Any, Any, str]]:
    """Yield each dependency group, and the lock's copy of it."""
    groups = {
        canonicalize_name(name): members for name, members in find_nested_table(document, "dependency-groups").items()
    }
    older = find_nested_table(document, "tool", "uv").get("dev-dependencies", [])
    groups[canonicalize_name("dev")] = groups.get(canonicalize_name("dev"), []) + older
    copies = find_nested_table(metadata, "requires-dev")
    if not find_nested_table(document, "project"):
        copies = find_nested_table(lock, "manifest", "dependency-groups")
    for group in {*groups, *copies}:
        lines = _expand_group(groups, group)
        entries = copies.get(group, ())
        if find_nested_table(document, "tool", "uv", "dependency-groups"):
            # uv adds a group's own `requires-python` to the markers.
            lines = [line.partition(";")[0] for line in lines]
            entries = [{**entry, "marker": ""} for entry in entries]
        yield lines, entries, ""


def _expand_group(groups: Mapping[Any, Any], group: str) -> list[str]:
    lines = []
    names = [group]
    for name in names:
        for item in groups.get(name, ()):
            if isinstance(item, str):
                lines.append(item)
            elif (included := canonicalize_name(item["include-group"])) not in names:
                names.append(included)
    return lines


def _filter_by_markers(
    needs: list[_ComparableRequirement], machine: dict[str, str], extra: str
) -> set[tuple[str, object]]:
    """Return what applies on a machine.  uv rewrites markers, so their texts can't be compared."""
    given = machine | {"extra": extra}
    chosen = (need for need in needs if not need.marker or Marker(need.marker).evaluate(given))
    return {(need.name, part) for need in chosen for part in (need.origin, *need.extras)}


def _read_declared_requirement(requirement: Requirement, sources: Table) -> _ComparableRequirement:
    name = canonicalize_name(requirement.name)
    source = sources.get(name, {})
    origin = object()
    if isinstance(source, list):
        origin = _multi_source_origin(source, requirement.specifier)
    elif "git" in source:
        named = (source[key] for key in ("rev", "tag", "branch") if key in source)
        origin = _url_origin(source["git"], next(named, ""))
    elif source.keys() & {"path", "workspace"} or (requirement.url or "").startswith("file:"):
        origin = "a path"
    elif url := source.get("url", requirement.url):
        path, _, revision = urlsplit(url).path.partition("@" if url.startswith("git+") else "\0")
        origin = _url_origin(urlsplit(url)._replace(path=path).geturl(), unquote(revision))
    else:
        origin = (requirement.specifier, "index" in source)
    extras = frozenset(map(canonicalize_name, requirement.extras))
    return _ComparableRequirement(name, extras, origin, str(requirement.marker or ""))


def _read_locked_requirement(entry: Table, sources: Table) -> _ComparableRequirement:
    specifier = SpecifierSet(entry.get("specifier", ""))
    origin: object = (specifier, "index" in entry)
    if isinstance(source := sources.get(entry["name"]), list):
        origin = _multi_source_origin(source, specifier)
    elif url := entry.get("git", entry.get("url")):
        query = parse_qs(urlsplit(url).query) if "git" in entry else {}
        named = (query[key][0] for key in ("rev", "tag", "branch") if key in query)
        origin = _url_origin(url, next(named, ""))
    elif entry.keys() & {"path", "directory", "editable", "virtual"}:
        origin = "a path"
    return _ComparableRequirement(entry["name"], frozenset(entry.get("extras", ())), origin, entry.get("marker", ""))


def _multi_source_origin(sources: Iterable[Table], specifier: SpecifierSet) -> object:
    """The lock has the allowed versions only for a package from an index."""
    return specifier if all("index" in source for source in sources) else "several sources"


def _url_origin(url: str, revision: str) -> tuple[str, ...]:
    """uv leaves a URL's password out of the lock."""
    parts = urlsplit(url)
    return parts.hostname or "", unquote(parts.path).rstrip("/").removesuffix(".git"), revision
