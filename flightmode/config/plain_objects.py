"""The settings as plain objects, without pydantic.

A process that reads them in this form saves the memory that pydantic takes.
"""

from types import SimpleNamespace
from typing import Any, cast

from pydantic import BaseModel

from flightmode.config.schema import Config


def to_plain_config(config: Config) -> Config:
    """Return a copy with the same attributes, but without `model_copy` or validation."""
    return cast(Config, _to_plain_value(config))


def _to_plain_value(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return SimpleNamespace(**{name: _to_plain_value(each) for name, each in value})
    if isinstance(value, dict):
        return {key: _to_plain_value(each) for key, each in value.items()}
    if isinstance(value, tuple | list):
        return type(value)(map(_to_plain_value, value))
    return value
