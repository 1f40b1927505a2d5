"""The rules for [app.environment]."""

import re
from collections.abc import Iterator
from difflib import get_close_matches
from typing import Final

from flightmode.config.problem import ConfigProblem
from flightmode.config.rules.uploads_rules import list_upload_variables
from flightmode.config.schema import Config
from flightmode.model.app.app_environment_placeholders import PARTS, PLACEHOLDER, SERVICES

VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OTHER_SCHEME: Final = re.compile(r"postgres(ql)?(\+\w+)?://\{database\.location\}")
"""The job runner reads DATABASE_URL too, so only its scheme may change."""


def check_environment(config: Config) -> Iterator[ConfigProblem]:
    """Yield the mistakes in [app.environment]."""
    services = _list_services(config)
    ours = ("PORT", *(SERVICES[each] for each in services if each != "queue"), *list_upload_variables(config))
    for name, text in config.app.environment.items():
        key = f"app.environment.{name}"
        if not VARIABLE.fullmatch(name):
            yield ConfigProblem(key, "a name must begin with a letter, and have letters, digits and _")
        elif name == "DATABASE_URL":
            if not _OTHER_SCHEME.fullmatch(text):
                example = '"postgresql+asyncpg://{database.location}"'
                yield ConfigProblem(key, f"only its scheme may change: write it like {example}")
        elif name in ours:
            yield ConfigProblem(key, f"Flightmode sets {name} itself: remove the line")
        else:
            wrong = (_check_placeholder(each, services) for each in PLACEHOLDER.finditer(text))
            yield from (ConfigProblem(key, each) for each in wrong if each)


def _list_services(config: Config) -> list[str]:
    return ["database", *([] if config.cache.memory_mb is None else ["cache", "queue"])]


def _check_placeholder(found: re.Match[str], services: list[str]) -> str:
    if found[1] not in SERVICES or found[2] not in PARTS:
        known = [f"{{{service}.{part}}}" for service in SERVICES for part in PARTS]
        (likely,) = get_close_matches(found[0].lower(), known, n=1, cutoff=0)
        return f"there is no placeholder {found[0]}: did you mean {likely}?"
    if found[1] not in services:
        return f"{found[0]} needs a cache: set memory_mb in [cache]"
    return ""
