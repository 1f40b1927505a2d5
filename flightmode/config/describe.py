"""A setting's type and range in words: for error messages and for the reference page."""

import types
from collections.abc import Sequence
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import annotated_types
from pydantic import BaseModel
from pydantic.fields import FieldInfo

from flightmode.config.patterns import CALLED
from flightmode.config.schema import Config


def allowed(field: FieldInfo | None) -> str:
    """Describe the values that a field accepts, like "a whole number from 1 to 64"."""
    if field is None:
        return "something else"
    kind = plain_type(field.annotation)
    low, high = _limits(field)
    if kind in (int, float):
        noun = "a whole number" if kind is int else "a number"
        return f"{noun} from {_number(low)} to {_number(high)}"
    return _of_kind(kind, field)


def _of_kind(kind: Any, field: FieldInfo) -> str:
    pattern = next((m.pattern for m in field.metadata if hasattr(m, "pattern")), None)
    if pattern is not None:
        return CALLED[pattern]
    if get_origin(kind) is Literal:
        return _one_of([str(each) for each in get_args(kind)])
    if isinstance(kind, type) and issubclass(kind, Enum):
        return _one_of([each.value for each in kind])
    if get_origin(kind) is dict or (isinstance(kind, type) and issubclass(kind, BaseModel)):
        return "a table"
    if get_origin(kind) is tuple:
        of_texts = plain_type(get_args(kind)[0]) is str
        return "a list of quoted strings" if of_texts else "a list of tables"
    return {bool: "true or false", Path: "a path", str: "a quoted string"}.get(
        kind, "a string, a number, true or false"
    )


def _one_of(words: Sequence[str]) -> str:
    return "one of " + ", ".join(f'"{word}"' for word in words)


def plain_type(annotation: Any) -> Any:
    """Strip `Annotated` and `| None` from a type."""
    if get_origin(annotation) is Annotated:
        return plain_type(get_args(annotation)[0])
    if get_origin(annotation) in (Union, types.UnionType):
        rest = [each for each in get_args(annotation) if each is not type(None)]
        if len(rest) == 1:
            return plain_type(rest[0])
    return annotation


def _limits(field: FieldInfo) -> tuple[Any, Any]:
    low = next((m.ge for m in field.metadata if isinstance(m, annotated_types.Ge)), None)
    high = next((m.le for m in field.metadata if isinstance(m, annotated_types.Le)), None)
    return low, high


def _number(value: Any) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def section_of(field: FieldInfo) -> type[BaseModel] | None:
    """Return the model of the table or tables that a field holds, or None for a plain value."""
    kind = plain_type(field.annotation)
    candidates = [kind, *(plain_type(each) for each in get_args(kind))]
    for each in candidates:
        if isinstance(each, type) and issubclass(each, BaseModel):
            return each
    return None


def field_at(path: Sequence[str | int]) -> FieldInfo | None:
    """Return the field at a path of flightmode.toml, or None if the schema has none there."""
    field = FieldInfo(annotation=Config)
    for part in path:
        kind = plain_type(field.annotation)
        if isinstance(kind, type) and issubclass(kind, BaseModel):
            known = kind.model_fields.get(str(part))
            if known is None:
                return None
            field = known
        elif get_origin(kind) in (dict, tuple):
            # `part` is a name that the user chose, or a list index.
            inside = [each for each in get_args(kind) if each is not Ellipsis]
            field = FieldInfo.from_annotation(inside[-1])
        else:
            return None
    return field


def key_at(path: Sequence[str | int]) -> FieldInfo | None:
    """Return a field that describes the user-chosen keys of the table at `path`, or None."""
    field = field_at(path)
    kind = None if field is None else plain_type(field.annotation)
    return FieldInfo.from_annotation(get_args(kind)[0]) if get_origin(kind) is dict else None


def keys_at(path: Sequence[str | int]) -> list[str]:
    """Return the keys that the schema defines for the table at `path`."""
    field = field_at(path)
    section = None if field is None else section_of(field)
    return [] if section is None else list(section.model_fields)
