"""Edits the text of a secrets file, and keeps its comments and its order.  Pure."""

import io
import re
from collections.abc import Mapping

from dotenv.parser import Binding, parse_stream

from flightmode.parts.app.machines.provision.secret_references import escape_references


def edit_secrets_text(text: str, changes: Mapping[str, str | None]) -> str:
    """Return the text in which the application gets exactly these values.  None removes a variable."""
    bindings = list(parse_stream(io.StringIO(text)))
    edited = "".join(
        _edit_binding(binding, changes[binding.key])
        if binding.key and binding.key in changes
        else binding.original.string
        for binding in bindings
    )
    present = {binding.key for binding in bindings}
    added = [
        f"{name}={_quote(value)}\n" for name, value in changes.items() if value is not None and name not in present
    ]
    separator = "\n" if added and edited and not edited.endswith("\n") else ""
    return f"{edited}{separator}{''.join(added)}"


def _edit_binding(binding: Binding, value: str | None) -> str:
    """A binding's text begins with the blank lines above it."""
    text = binding.original.string
    if value is None:
        indent = text[: len(text) - len(text.lstrip())]
        return indent[: indent.rfind("\n") + 1]
    name, _, old_value = text.partition("=")
    space = old_value[: len(old_value) - len(old_value.lstrip(" \t"))]
    return f"{name}={space}{_quote(value)}{_find_comment(binding)}\n"


def _find_comment(binding: Binding) -> str:
    """Return the comment after the value.  Only the parser can tell it from a `#` in the value."""
    text = binding.original.string.removesuffix("\n")
    for marker in re.finditer(r"(?<![ \t])[ \t]*#", text):
        shortened = next(parse_stream(io.StringIO(text[: marker.start()])), None)
        if shortened is not None and (shortened.key, shortened.value) == (binding.key, binding.value):
            # Only a quoted value needs no space before its comment.
            return f"{' ' if marker[0] == '#' else ''}{text[marker.start() :]}"
    return ""


def _quote(value: str) -> str:
    if re.fullmatch(r"[A-Za-z0-9_./:@+=,-]+", value):
        return value
    escaped = re.sub(r'["\\]', r"\\\g<0>", escape_references(value))
    return f'"{escaped}"'.replace("\n", "\\n").replace("\r", "\\r")
