"""Finds the line number of a setting in a TOML text.

TOML parsers give values without positions, so each line that could be a table's header or a key is
parsed by itself.  A line inside a multi-line string may fool this.  The number only helps the
reader, and nothing depends on it.
"""

import tomllib
from typing import Any

Path = tuple[str | int, ...]


def index_toml_lines(text: str) -> dict[Path, int]:
    """The first line of every table and key, counted from 1."""
    numbers: dict[Path, int] = {}
    table: Path = ()
    arrays: dict[Path, int] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        stripped = line.strip()
        if stripped.startswith("["):
            header = _key_path_in_fragment(stripped)
            if not header:
                continue
            table = header
            if stripped.startswith("[["):
                index = arrays[header] = arrays.get(header, -1) + 1
                table = (*header, index)
            numbers.setdefault(table, number)
        elif "=" in stripped and not stripped.startswith("#"):
            key = _key_path_in_fragment(f"{stripped.partition('=')[0]} = 0")
            if key:
                numbers.setdefault((*table, *key), number)
    return numbers


def find_setting_line(numbers: dict[Path, int], path: Path) -> int | None:
    """Return the line of the setting, else that of the nearest enclosing table, else None."""
    for length in range(len(path), 0, -1):
        if path[:length] in numbers:
            return numbers[path[:length]]
    return None


def find_repeated_header(text: str) -> tuple[str, int, int] | None:
    """Return the first table that has two headers, and the line of each."""
    first_lines: dict[Path, int] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        stripped = line.strip()
        if stripped.startswith("[") and not stripped.startswith("[["):
            header = _key_path_in_fragment(stripped)
            if header and first_lines.setdefault(header, number) != number:
                return ".".join(map(str, header)), first_lines[header], number
    return None


def _key_path_in_fragment(fragment: str) -> Path:
    """Return the keys in a TOML fragment, outermost first.  Empty if it is not valid TOML."""
    try:
        value: Any = tomllib.loads(fragment)
    except tomllib.TOMLDecodeError, RecursionError:
        return ()
    path: list[str | int] = []
    while isinstance(value, (dict, list)) and value:
        if isinstance(value, list):
            value = value[0]
            continue
        key = next(iter(value))
        path.append(key)
        value = value[key]
    return tuple(path)
