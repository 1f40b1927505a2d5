"""What the tables of flightmode.toml have in common."""

import re
from pathlib import Path
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationInfo

from flightmode.config.string_patterns import LINE


def _resolve_relative_path(path: Path, info: ValidationInfo) -> Path:
    """Resolve a relative path against the directory of flightmode.toml.

    Control characters are refused: a line break would inject a line into files that name the path.
    """
    if re.search(LINE, str(path)) is None:
        raise ValueError("a path must not contain control characters")
    base = info.context.get("base") if isinstance(info.context, dict) else None
    return path if base is None else Path(base) / path


Location = Annotated[Path, AfterValidator(_resolve_relative_path)]
"""A path; `{node}` in it stands for the name of the node that reads it."""


class Section(BaseModel):
    """A table of flightmode.toml: frozen, no unknown keys, no guessing of types."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)


def seconds_field(default: float, ge: float, le: float, description: str) -> Any:
    """Return the field for a setting in seconds, or for another number that may have a fraction."""
    return Field(default, ge=ge, le=le, description=description, allow_inf_nan=False)
