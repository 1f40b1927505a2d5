"""The files of one commit of the user's project."""

import json
import posixpath
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from flightmode.errors import ProjectUnfit
from flightmode.model.text.text_file import decode_text_file

UNREADABLE: Final = "unreadable"
"""The `case` of a ProjectUnfit for a file that the project has, and whose content is unknown."""


@dataclass(frozen=True, slots=True)
class ProjectFiles:
    """The files of a release.  Each method takes a path relative to the project's directory."""

    files: Mapping[str, bytes] = field(repr=False)
    """By path from the release's root.  A link to a file has that file's content."""
    directory: str = "."
    """The project's directory.  It differs from the root only in a uv workspace."""
    repository: ProjectFiles | None = field(default=None, repr=False)
    """The whole commit, seen from the project's directory, if a Compose file may lie outside that.  It is not sent."""

    @property
    def root(self) -> ProjectFiles:
        """The same files, seen from the release's root."""
        return ProjectFiles(self.files)

    def path_from_root(self, path: str) -> str:
        """Return the path from the release's root."""
        return posixpath.normpath(posixpath.join(self.directory, path))

    def has_file(self, path: str) -> bool:
        return self.path_from_root(path) in self.files

    def list_paths(self) -> list[str]:
        """Return the files in the project's directory and below it, sorted."""
        prefix = "" if self.directory == "." else f"{self.directory}/"
        return sorted(path.removeprefix(prefix) for path in self.files if path.startswith(prefix))

    def read_text(self, path: str) -> str:
        """Decode a file as people save it.  A missing one is empty.  Raises ProjectUnfit."""
        try:
            return decode_text_file(self.files.get(self.path_from_root(path), b""))
        except ValueError as error:
            raise self.build_unreadable_error(path, error) from None

    def read_toml(self, path: str) -> dict[str, Any]:
        """Parse a TOML file.  A missing one is empty.  Raises ProjectUnfit."""
        try:
            return tomllib.loads(self.read_text(path))
        except (tomllib.TOMLDecodeError, RecursionError) as error:
            raise self.build_unreadable_error(path, error) from None

    def read_json(self, path: str) -> dict[str, Any]:
        """Parse a file with a JSON object.  A missing one is empty.  Raises ProjectUnfit."""
        try:
            value = json.loads(self.read_text(path)) if self.has_file(path) else {}
        except (json.JSONDecodeError, RecursionError) as error:
            raise self.build_unreadable_error(path, error) from None
        if not isinstance(value, dict):
            raise self.build_unreadable_error(path, "it holds no JSON object")
        return value

    def build_unreadable_error(self, path: str, why: object) -> ProjectUnfit:
        """Return the error for a file that can't be parsed.  Its first line says what is wrong."""
        text = f"{self.path_from_root(path)} can't be read: {why}.\nRepair that file, and commit it."
        return ProjectUnfit(text, case=UNREADABLE)


def find_nested_table(document: Mapping[str, Any], *keys: str) -> dict[str, Any]:
    """Return a nested table of a parsed file.  It is empty if there is none."""
    value: Any = document
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    return dict(value) if isinstance(value, Mapping) else {}
