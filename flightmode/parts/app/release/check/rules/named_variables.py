"""Finds the lines of [app.environment] that an application's error names.  Pure."""

import json
import re
from collections.abc import Mapping
from typing import Final

from flightmode.model.app.app_environment_placeholders import PARTS, PLACEHOLDER, SERVICES
from flightmode.parts.app.release.check.probe.variable_names import find_address_part

_TRACEBACK: Final = "Traceback (most recent call last)"
_FRAME_STARTS: Final = ('  File "', "    ")
_VALIDATION_ERROR: Final = re.compile(r"\d validation errors? for ")
"""pydantic names a setting by its field, which is often in lower case."""


def advise_on_named_variables(output: str, environment: Mapping[str, str]) -> list[str]:
    """Return a line for each variable that the error names, and then the placeholders that these could have."""
    error = _drop_frames(output)
    names = [name for name in environment if _is_named(name, error)]
    lines = [f"Check {describe_given_value(name, environment)}." for name in names]
    services = {service for name in names for service in _list_services(name, environment[name])}
    for service in filter(services.__contains__, SERVICES):
        offered = ", ".join(f"{{{service}.{part}}}" for part in PARTS)
        lines.append(f"A value there can have {offered}.")
    return lines


def describe_given_value(name: str, environment: Mapping[str, str]) -> str:
    """Return the variable with its line of flightmode.toml, if it has one."""
    if name not in environment:
        return f"the variable {name}"
    return f"{name} = {json.dumps(environment[name])} in [app.environment], which `init` may have guessed"


def _drop_frames(output: str) -> str:
    """Leave out a traceback's code, and the output before it.  Both name variables that are not at fault."""
    lines = output.split(_TRACEBACK, 1)[-1].splitlines()
    return "\n".join(line for line in lines if not line.startswith(_FRAME_STARTS))


def _is_named(name: str, error: str) -> bool:
    """Whether the error has the name, or its end behind a prefix.

    An end of one word, like URL, also occurs in sentences, and DEBUG in logs.  So these must have a line of their own.
    After a `$`, the name stands for its value, which the release check has hidden.
    """
    flags = re.MULTILINE | (re.IGNORECASE if _VALIDATION_ERROR.search(error) else re.NOFLAG)
    words = name.split("_")
    for setting in filter(None, ("_".join(words[start:]) for start in range(len(words)))):
        is_distinct = "_" in setting or setting == name != "DEBUG"
        pattern = rf"(?<![\w$]){re.escape(setting)}(?!\w)" if is_distinct else rf"^{re.escape(setting)}$"
        if re.search(pattern, error, flags):
            return True
    return False


def _list_services(name: str, template: str) -> list[str]:
    """Return the services whose address the variable has, or should have by its name."""
    used = [service for service, _ in PLACEHOLDER.findall(template)]
    by_name = find_address_part(name)
    return used or ([by_name[0]] if by_name else [])
