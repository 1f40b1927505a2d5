"""Every path in flightmode.toml belongs to a machine."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

from pydantic import BaseModel

from flightmode.config.derived.file_path_settings import COPIED_TO_THE_HOSTS, ON_THE_HOSTS, ON_THE_OPERATOR_S_MACHINE
from flightmode.config.schema import Config


def find_paths(kind: Any, keys: tuple[str, ...] = ()) -> Iterator[str]:
    if kind is Path:
        yield ".".join(keys)
    elif get_origin(kind) in (dict, tuple):
        for each in get_args(kind):
            yield from find_paths(each, (*keys, "*"))
    elif isinstance(kind, type) and issubclass(kind, BaseModel):
        for name, field in kind.model_fields.items():
            yield from find_paths(field.annotation, (*keys, field.alias or name))
    else:
        for each in get_args(kind):
            yield from find_paths(each, keys)


def test_each_path_setting_is_in_one_list_of_config_paths() -> None:
    listed = [*COPIED_TO_THE_HOSTS, *ON_THE_HOSTS, *ON_THE_OPERATOR_S_MACHINE]
    assert sorted(find_paths(Config)) == sorted(listed)
