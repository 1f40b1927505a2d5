"""What the tables of flightmode.toml have in common."""

import re
from pathlib import Path
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationInfo

from flightmode.config.patterns import LINE


def _under_base(path: Path, info: ValidationInfo) -> Path:
    """A relative path counts from the directory of flightmode.toml.

    A line break in one would begin a line of its own in the files that name it.
    """
    if re.search(LINE, str(path)) is None:
        raise ValueError("a path must not contain control characters")
    base = info.context.get("base") if isinstance(info.context, dict) else None
    return path if base is None else Path(base) / path


Location = Annotated[Path, AfterValidator(_under_base)]
"""A path; `{node}` in it stands for the name of the node that reads it."""


class Section(BaseModel):
    """A table of flightmode.toml: frozen, no unknown keys, no guessing of types."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)


def seconds(default: float, ge: float, le: float, description: str) -> Any:
    """A setting in seconds, or another number that may have a fraction."""
    return Field(default, ge=ge, le=le, description=description, allow_inf_nan=False)
