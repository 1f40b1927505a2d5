"""The settings as plain objects, without pydantic.

A process that reads them in this form saves the memory that pydantic takes.
"""

from types import SimpleNamespace
from typing import Any, cast

from pydantic import BaseModel

from flightmode.config.schema import Config


def plain(config: Config) -> Config:
    """Return a copy with the same attributes, but without `model_copy` or validation."""
    return cast(Config, _plain(config))


def _plain(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return SimpleNamespace(**{name: _plain(each) for name, each in value})
    if isinstance(value, dict):
        return {key: _plain(each) for key, each in value.items()}
    if isinstance(value, tuple | list):
        return type(value)(map(_plain, value))
    return value
