"""A setting's type and range in words: for error messages and for the reference page."""

import types
from collections.abc import Sequence
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import annotated_types
from pydantic import BaseModel
from pydantic.fields import FieldInfo

from flightmode.config.schema import Config
from flightmode.config.string_patterns import CALLED


def describe_allowed_values(field: FieldInfo | None) -> str:
    """Describe the values that a field accepts, like "a whole number from 1 to 64"."""
    if field is None:
        return "something else"
    kind = unwrap_annotation(field.annotation)
    low, high = _field_bounds(field)
    if kind in (int, float):
        noun = "a whole number" if kind is int else "a number"
        return f"{noun} from {_format_number(low)} to {_format_number(high)}"
    return _describe_type(kind, field)


def _describe_type(kind: Any, field: FieldInfo) -> str:
    pattern = next((m.pattern for m in field.metadata if hasattr(m, "pattern")), None)
    if pattern is not None:
        return CALLED[pattern]
    if get_origin(kind) is Literal:
        return _format_choices([str(each) for each in get_args(kind)])
    if isinstance(kind, type) and issubclass(kind, Enum):
        return _format_choices([each.value for each in kind])
    if get_origin(kind) is dict or (isinstance(kind, type) and issubclass(kind, BaseModel)):
        return "a table"
    if get_origin(kind) is tuple:
        of_texts = unwrap_annotation(get_args(kind)[0]) is str
        return "a list of quoted strings" if of_texts else "a list of tables"
    return {bool: "true or false", Path: "a path", str: "a quoted string"}.get(
        kind, "a string, a number, true or false"
    )


def _format_choices(words: Sequence[str]) -> str:
    return "one of " + ", ".join(f'"{word}"' for word in words)


def unwrap_annotation(annotation: Any) -> Any:
    """Strip `Annotated` and `| None` from a type."""
    if get_origin(annotation) is Annotated:
        return unwrap_annotation(get_args(annotation)[0])
    if get_origin(annotation) in (Union, types.UnionType):
        rest = [each for each in get_args(annotation) if each is not type(None)]
        if len(rest) == 1:
            return unwrap_annotation(rest[0])
    return annotation


def _field_bounds(field: FieldInfo) -> tuple[Any, Any]:
    low = next((m.ge for m in field.metadata if isinstance(m, annotated_types.Ge)), None)
    high = next((m.le for m in field.metadata if isinstance(m, annotated_types.Le)), None)
    return low, high


def _format_number(value: Any) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def section_model_of(field: FieldInfo) -> type[BaseModel] | None:
    """Return the model of the table or tables that a field holds, or None for a plain value."""
    kind = unwrap_annotation(field.annotation)
    candidates = [kind, *(unwrap_annotation(each) for each in get_args(kind))]
    for each in candidates:
        if isinstance(each, type) and issubclass(each, BaseModel):
            return each
    return None


def field_at_path(path: Sequence[str | int]) -> FieldInfo | None:
    """Return the field at a path of flightmode.toml, or None if the schema has none there."""
    field = FieldInfo(annotation=Config)
    for part in path:
        kind = unwrap_annotation(field.annotation)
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


def key_field_at_path(path: Sequence[str | int]) -> FieldInfo | None:
    """Return a field that describes the user-chosen keys of the table at `path`, or None."""
    field = field_at_path(path)
    kind = None if field is None else unwrap_annotation(field.annotation)
    return FieldInfo.from_annotation(get_args(kind)[0]) if get_origin(kind) is dict else None


def schema_keys_at_path(path: Sequence[str | int]) -> list[str]:
    """Return the keys that the schema defines for the table at `path`."""
    field = field_at_path(path)
    section = None if field is None else section_model_of(field)
    return [] if section is None else list(section.model_fields)
