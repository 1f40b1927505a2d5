"""Parses text into a `Config`, or reports all of its mistakes at once."""

import datetime
import json
import tomllib
from collections.abc import Iterable
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path as FilePath
from typing import Any, Final

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from flightmode.config.problem import ConfigProblem
from flightmode.config.rules.app_rules import app_problems
from flightmode.config.rules.entry_rules import entry_problems
from flightmode.config.rules.validation_rules import find_config_problems
from flightmode.config.schema import Config
from flightmode.config.text.describe_fields import (
    describe_allowed_values,
    field_at_path,
    key_field_at_path,
    schema_keys_at_path,
)
from flightmode.config.text.line_numbers import Path, find_repeated_header, find_setting_line, index_toml_lines
from flightmode.errors import ConfigInvalid
from flightmode.model.hosts.machine_login import split_logins_from_hosts
from flightmode.model.text.pasted_values import clean_settings
from flightmode.model.text.printable import escape_unprintable
from flightmode.shell_template import sh

_DEEPEST: Final = 16
"""Deeper than any setting, and far from the depth at which JSON's encoder and parser give up."""


def parse_config(text: str, *, base: FilePath | None = None, name: str = "flightmode.toml") -> Config:
    """Parse and validate the settings.  Raises ConfigInvalid, which lists all mistakes.

    Relative paths are resolved against `base`.
    """
    data = _parse_toml(text, name)
    numbers = index_toml_lines(text)
    if deep := _find_too_deep_path(data):
        problem = ConfigProblem(escape_unprintable(str(deep[0])), "nested too deeply", _find_line(numbers, deep))
        raise _build_invalid_error(name, [problem])
    clean_settings(data)
    split_logins_from_hosts(data)
    try:
        config = Config.model_validate_json(json.dumps(data, default=_date_to_text), context={"base": base})
    except ValidationError as wrong:
        details = wrong.errors(include_url=False)
        raise _build_invalid_error(name, [_problem_from_pydantic(each, numbers) for each in details]) from None
    problems = [
        ConfigProblem(each.path, each.text, find_setting_line(numbers, _split_dotted_path(each.path)))
        for each in (*find_config_problems(config), *entry_problems(config), *app_problems(config))
    ]
    if problems:
        raise _build_invalid_error(name, problems)
    return config


def _find_too_deep_path(data: object, path: Path = ()) -> Path:
    """Return the start of a path that is deeper than any setting.  Empty if there is none."""
    if len(path) > _DEEPEST:
        return path
    inner = data.items() if isinstance(data, dict) else enumerate(data) if isinstance(data, list) else ()
    return next(filter(None, (_find_too_deep_path(each, (*path, key)) for key, each in inner)), ())


def _find_line(numbers: dict[Path, int], start: Path) -> int | None:
    """Return the line of the first key that begins with `start`, or of what encloses it."""
    longer = (line for path, line in numbers.items() if path[: len(start)] == start)
    return next(longer, find_setting_line(numbers, start))


def _split_dotted_path(dotted: str) -> Path:
    """Split the path of a setting.  A number in it is the index of a rule."""
    return tuple(int(part) if part.isdecimal() else part for part in dotted.split("."))


def _parse_toml(text: str, name: str) -> Any:
    """Parse TOML text.  Raises ConfigInvalid."""
    with suppress(ValueError, RecursionError):
        return tomllib.loads(text)
    # tomlkit is slow to import, but its error messages are more precise.
    import tomlkit
    from tomlkit.exceptions import TOMLKitError

    try:
        return tomlkit.parse(text).unwrap()
    except (TOMLKitError, ValueError, RecursionError) as wrong:
        problem = ConfigProblem("", f"not valid TOML: {wrong}")
    if repeated := find_repeated_header(text):
        table, first_line, second_line = repeated
        advice = f"the file already has [{table}] in line {first_line}: move these settings there, without their header"
        problem = ConfigProblem(table, advice, second_line)
    raise _build_invalid_error(name, [problem])


def _date_to_text(value: object) -> str:
    """Convert a TOML date or time to text for JSON.  No setting has a date or time type."""
    if isinstance(value, (datetime.date, datetime.time)):
        return value.isoformat()
    raise TypeError(type(value).__name__)


def _build_invalid_error(name: str, problems: Iterable[ConfigProblem]) -> ConfigInvalid:
    ordered = sorted(problems, key=lambda each: (each.line or 0, each.path))
    told = tuple(dict.fromkeys(str(each) for each in ordered))
    return ConfigInvalid(name, told, hint=sh(t"sensible-editor {name}"))


def _problem_from_pydantic(detail: ErrorDetails, numbers: dict[Path, int]) -> ConfigProblem:
    path = _strip_union_branch(detail["loc"])
    if path[-1:] == (_OF_A_KEY,):
        path = path[:-1]
        text = f"a name here must be {describe_allowed_values(key_field_at_path(path[:-1]))}"
        return ConfigProblem(".".join(map(str, path)), text, find_setting_line(numbers, path))
    line = find_setting_line(numbers, path)
    dotted = ".".join(map(str, path))
    if detail["type"] == "extra_forbidden":
        return ConfigProblem(dotted, f"unknown key{_suggest_nearest_key(path)}", line)
    if detail["type"] == "missing":
        return ConfigProblem(dotted, f"missing; it must be {describe_allowed_values(field_at_path(path))}", line)
    found = _format_found_value(detail["input"])
    return ConfigProblem(dotted, f"found {found}, must be {describe_allowed_values(field_at_path(path))}", line)


_OF_A_KEY = "[key]"
"""The last part of a pydantic error location if a key is invalid, rather than its value."""


def _strip_union_branch(location: Path) -> Path:
    """Strip the union branch that pydantic appends to an error location in `parameters`."""
    if location[:2] == ("postgres", "parameters"):
        return location[:3]
    return location


def _suggest_nearest_key(path: Path) -> str:
    known = schema_keys_at_path(path[:-1])
    close = get_close_matches(str(path[-1]), known, n=1, cutoff=0.6)
    if close:
        return f"; did you mean {'.'.join(map(str, (*path[:-1], close[0])))}?"
    return f"; valid keys: {', '.join(known)}"


def _format_found_value(value: Any) -> str:
    if isinstance(value, dict):
        return "a table"
    text = escape_unprintable(json.dumps(value, ensure_ascii=False))
    return text if len(text) <= 60 else f"{text[:60]}…"
