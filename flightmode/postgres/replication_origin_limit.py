"""Computes the setting that gives a server room for the replication origins of version 0.2.0.  Pure.

A server needs one place in shared memory for each origin that its data or WAL mentions, or it dies
in recovery.  Backups and archived WAL keep the origins long after the cluster has dropped them.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

ORIGINS: Final = 128
_OWN_SETTING_SINCE: Final = 18
_DEFAULT: Final = 10
"""PostgreSQL's default for both settings."""


def origin_limit_setting(pg_major: int) -> str:
    """Return the name of the setting that limits the origins in use."""
    if pg_major >= _OWN_SETTING_SINCE:
        return "max_active_replication_origins"
    return "max_replication_slots"


def _parse_integer(text: str) -> int | None:
    """Parse an integer setting.  PostgreSQL also accepts hexadecimal numbers and fractions."""
    try:
        number = int(text, 16) if "x" in text.lower() else round(float(text))
    except ValueError, OverflowError:
        return None
    return number if number >= 0 else None


def raise_origin_limit(parameters: Mapping[str, str], pg_major: int) -> dict[str, str]:
    """Return the setting, raised by our origins.  PostgreSQL reports an invalid value."""
    name = origin_limit_setting(pg_major)
    asked = parameters.get(name, str(_DEFAULT))
    number = _parse_integer(asked)
    return {name: asked if number is None else str(number + ORIGINS)}


def marker_comment(pg_major: int) -> str:
    """Return the comment that marks a file whose value has our origins in it."""
    return f"# {origin_limit_setting(pg_major)} includes {ORIGINS} for the origins of the proxies."


def restore_origin_limit(parameters: Mapping[str, str], pg_major: int) -> dict[str, str]:
    """Undo `raise_origin_limit`."""
    name = origin_limit_setting(pg_major)
    number = _parse_integer(parameters.get(name, ""))
    return {} if number is None or number < ORIGINS else {name: str(number - ORIGINS)}


def _parse_origin_limits(conf_text: str, pg_major: int) -> list[int]:
    line = rf"^[ \t]*{origin_limit_setting(pg_major)}[ \t=]+'?([\w.]+)"
    numbers = map(_parse_integer, re.findall(line, conf_text, re.MULTILINE | re.IGNORECASE))
    return [each for each in numbers if each is not None]


def find_too_low_override(auto_conf: str, parameters: Mapping[str, str], pg_major: int) -> tuple[str, ...]:
    """Return the setting's name if ALTER SYSTEM has set it below our value."""
    ((name, ours),) = raise_origin_limit(parameters, pg_major).items()
    least = _parse_integer(ours) or 0
    return (name,) if any(each < least for each in _parse_origin_limits(auto_conf, pg_major)) else ()


def origin_limit_for_restore(conf_texts: Iterable[str], parameters: Mapping[str, str], pg_major: int) -> dict[str, str]:
    """Return the setting for a restored backup with these configuration files.

    The backup may be older than the origins that its WAL mentions, so its own value is not enough.
    """
    name = origin_limit_setting(pg_major)
    then = [each for text in conf_texts for each in _parse_origin_limits(text, pg_major)]
    return {name: str(max(_DEFAULT, _parse_integer(parameters.get(name, "")) or 0, *then) + ORIGINS)}
