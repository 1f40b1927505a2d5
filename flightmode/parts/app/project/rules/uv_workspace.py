"""Finds the members of a uv workspace, and the workspace of a member."""

import posixpath
from collections.abc import Iterable
from pathlib import PurePosixPath

from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table


def is_member(root: ProjectFiles, directory: str) -> bool:
    """Say whether the pyproject.toml of `root` lists a directory below it as a member."""
    workspace = find_nested_table(root.read_toml("pyproject.toml"), "tool", "uv", "workspace")
    is_listed = _match_any(directory, workspace.get("members", ()))
    return is_listed and not _match_any(directory, workspace.get("exclude", ()))


def list_members(root: ProjectFiles) -> list[str]:
    """Return the directories of the root and of its members."""
    pyprojects = (path for path in root.list_paths() if path.endswith("/pyproject.toml"))
    return [".", *(directory for directory in map(posixpath.dirname, pyprojects) if is_member(root, directory))]


def _match_any(directory: str, patterns: Iterable[object]) -> bool:
    path = PurePosixPath("/", directory)
    return any(path.match(posixpath.normpath(f"/{pattern}")) for pattern in patterns)
