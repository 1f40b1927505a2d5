"""Gives a Compose service one form, whichever of its forms the file uses, and fills in its `${VARIABLES}`.

In the result, `$$` still stands for a dollar sign, and `${NAME}` for a value that the commit does not tell.
"""

import io
import posixpath
import re
import shlex
from collections.abc import Callable, Mapping
from typing import Any, Final

from dotenv import dotenv_values
from dotenv.parser import parse_stream

from flightmode.parts.app.project.draft.value_kinds import is_secret
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.dockerfile import split_words
from flightmode.parts.app.project.rules.yaml_documents import OverridingList, OverridingTable

_REFERENCE: Final = re.compile(
    r"\$([A-Za-z_]\w*)|\$\{(\w+)(?:(:?[-+?])((?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*))?\}|\$\$|\$(?!\{)"
)
_CONTINUES: Final = re.compile(r"(^|[;&|{(]|\b(do|then|else|in))$")
"""The ends of a script's line after which a semicolon would be wrong."""


def normalize_service(service: dict[str, Any], known: Mapping[str, str]) -> dict[str, Any]:
    """Turn the lists that Compose merges by a key into mappings.  `known` has the variables of the project's .env."""

    def fill(value: object) -> str:
        return interpolate(format_scalar(value), known)

    def read_variable(entry: object) -> tuple[str, str | None]:
        name, has_value, value = fill(entry).partition("=")
        return name, value if has_value else None

    def read_variables(declared: object) -> object:
        if not isinstance(declared, dict):
            return _index(declared, read_variable)
        return type(declared)({str(name): None if value is None else fill(value) for name, value in declared.items()})

    def read_path(entry: object) -> tuple[str, bool]:
        return posixpath.normpath(fill(entry.get("path") if isinstance(entry, dict) else entry)), True

    def read_volume(entry: object) -> tuple[str, str]:
        if isinstance(entry, dict):
            return fill(entry.get("target")), fill(entry.get("source"))
        source, *rest = fill(entry).split(":")
        return (rest[0], source) if rest and rest[0].startswith(("/", "$")) else (source, "")

    def read_port(entry: object) -> tuple[str, bool]:
        return fill(entry.get("target") if isinstance(entry, dict) else entry).rpartition(":")[2], True

    def read_build(declared: object) -> object:
        table = declared if isinstance(declared, dict) else {"context": declared}
        filled = {key: fill(table[key]) for key in ("context", "dockerfile", "target") if table.get(key)}
        arguments = {"args": read_variables(table["args"])} if table.get("args") else {}
        return type(table)(table | filled | arguments)

    def read_command(declared: object) -> object:
        return list(map(fill, declared)) if isinstance(declared, list) else fill(declared)

    readers: dict[str, Callable[[object], object]] = {
        "build": read_build,
        "image": fill,
        "restart": fill,
        "command": read_command,
        "entrypoint": read_command,
        "environment": read_variables,
        "env_file": lambda declared: _index(declared, read_path),
        "volumes": lambda declared: _index(declared, read_volume),
        "ports": lambda declared: _index(declared, read_port),
        "expose": lambda declared: _index(declared, read_port),
    }
    normalized = {key: read(service[key]) for key, read in readers.items() if service.get(key) is not None}
    return type(service)(service | normalized)


def _index(declared: object, read_entry: Callable[[object], tuple[str, object]]) -> dict[str, Any]:
    entries = map(read_entry, as_list(declared))
    return OverridingTable(entries) if isinstance(declared, OverridingList) else dict(entries)


def interpolate(text: str, known: Mapping[str, str]) -> str:
    """Replace each reference by its value or its default.  That of a secret stays a reference.

    The values of `known` are interpolated already.
    """

    def look_up(reference: re.Match[str]) -> str:
        name = reference[1] or reference[2]
        if not name:
            return "$$"
        operator = reference[3] or ""
        value = known.get(name)
        is_set = bool(value) if operator.startswith(":") else value is not None
        if operator.endswith("+"):
            return interpolate(reference[4], known) if is_set else ""
        if operator.endswith("-") and not is_set:
            value = interpolate(reference[4], known)
        return f"${{{name}}}" if value is None or (value and is_secret(name, value)) else value

    return _REFERENCE.sub(look_up, text)


def is_known(text: str) -> bool:
    """Whether an interpolated text has no reference left."""
    return "$" not in text.replace("$$", "")


def read_env_file(project: ProjectFiles, path: str) -> dict[str, str]:
    """Return a file's variables as they are written.  Raises ProjectUnfit."""
    values = dotenv_values(stream=io.StringIO(project.read_text(path)), interpolate=False)
    return {name: value or "" for name, value in values.items()}


def interpolate_env_file(project: ProjectFiles, path: str, known: Mapping[str, str]) -> dict[str, str]:
    """Return a file's variables as Compose reads them: a line may use earlier ones.  Raises ProjectUnfit."""
    values = dict[str, str]()
    for line in parse_stream(io.StringIO(project.read_text(path))):
        if line.key and line.value is not None:
            is_literal = line.original.string.partition("=")[2].lstrip().startswith("'")
            values[line.key] = (
                line.value.replace("$", "$$") if is_literal else interpolate(line.value, {**values, **known})
            )
        elif line.key:
            values[line.key] = interpolate(f"${line.key}", known)
    return values


def format_declared_command(command: object) -> str:
    """Return a command, which is a text or a list of words, as one line for a shell."""
    if isinstance(command, str):
        text = command.replace("\\\n", " ").replace("\xa0", " ").strip()
        # Compose passes such a script on as it is, so the shell that runs our line must not expand its variables.
        has_script_variables = "$$" in text and re.search(r'sh -\w*c "', text)
        if "\n" not in text and not has_script_variables:
            return text.replace("\t", " ")
        command = split_words(text)
    if not isinstance(command, list):
        return ""
    words = [_join_lines(format_scalar(word)) for word in command]
    # A script expands its own variables.
    is_script = any(re.fullmatch(r"-\w*c", word) for word in words[1:]) and any(word.endswith("sh") for word in words)
    return " ".join(shlex.quote(word) if is_script or not _has_reference(word) else f'"{word}"' for word in words)


def _has_reference(word: str) -> bool:
    return "${" in word and not re.search(r'["`\\]', word)


def _join_lines(script: str) -> str:
    if "\n" not in script:
        return script
    lines = [line.strip() for line in script.replace("\\\n", " ").split("\n") if not line.strip().startswith("#")]
    joined = ""
    for line in map(remove_comment, filter(None, lines)):
        joined += f" {line}" if _CONTINUES.search(joined) or line.startswith(("&&", "||")) else f"; {line}"
    return joined.strip()


def remove_comment(command: str) -> str:
    return re.sub(r"""('[^']*'|"[^"]*")|\s+#.*""", lambda match: match[1] or "", command)


def format_scalar(value: object) -> str:
    """Return a value of YAML, JSON or TOML as a program gets it.  Anything but a scalar is empty."""
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, str | int | float) else ""


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value] if value else []
