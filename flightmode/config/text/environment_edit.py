"""Edits the application's variables in flightmode.toml, and keeps its comments and its layout."""

import tomllib
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import tomlkit
from tomlkit.exceptions import TOMLKitError

from flightmode.config.text.line_numbers import index_toml_lines

_TABLE: Final = ("app", "environment")


def edit_environment(text: str, changes: Mapping[str, str | None]) -> str:
    """Return the text with these keys of [app.environment].  None removes a key.  Raises ValueError."""
    for name, value in changes.items():
        wanted = tomllib.loads(text)
        variables = wanted.setdefault("app", {}).setdefault("environment", {})
        if variables.get(name) == value:
            continue
        edits = [partial(_edit_with_tomlkit, text, _TABLE, name, value)]
        if value is None:
            del variables[name]
        else:
            edits = edits if name in variables else [partial(_add_line, text, name, value), *edits]
            variables[name] = value
        text = _choose_edit(edits, wanted)
    return text


def set_secrets_file(text: str, path: str) -> str:
    """Return the text with this `app.secrets_file`, unless it has one.  Raises ValueError."""
    wanted = tomllib.loads(text)
    if "secrets_file" in wanted.setdefault("app", {}):
        return text
    wanted["app"]["secrets_file"] = path
    return _choose_edit([partial(_edit_with_tomlkit, text, ("app",), "secrets_file", path)], wanted)


def _choose_edit(edits: Iterable[Callable[[], str]], wanted: dict[str, Any]) -> str:
    """Return the first edit's text that parses to `wanted`.  TOML has many ways to write a table."""
    wanted["app"].setdefault("environment", {})
    for edit in edits:
        with suppress(ValueError, TOMLKitError):
            text = edit()
            tables = tomllib.loads(text)
            tables.setdefault("app", {}).setdefault("environment", {})
            if tables == wanted:
                return text
    raise ValueError("the layout of its [app] is unusual")


def _add_line(text: str, name: str, value: str) -> str:
    """Add a key below the last one.  tomlkit would put it below the comments that introduce the next table."""
    line = tomlkit.dumps({name: value})
    lines = text.removesuffix("\n").split("\n")
    numbers = [number for path, number in index_toml_lines(text).items() if path[:2] == _TABLE]
    if numbers:
        lines.insert(max(numbers), line.removesuffix("\n"))
        return "\n".join([*lines, ""])
    return "\n".join([*lines, "", "[app.environment]", line])


def _edit_with_tomlkit(text: str, path: tuple[str, ...], key: str, value: str | None) -> str:
    document = tomlkit.parse(text)
    table: Any = document
    for name in path:
        table = table.setdefault(name, {})
    if value is None:
        del table[key]
    else:
        table[key] = value
    return tomlkit.dumps(document)
