"""Tells which declared values must stay out of flightmode.toml: secrets, and those for a developer's computer."""

import re
from typing import Final

PLACEHOLDER_VALUE: Final = re.compile(
    r"localhost|127\.0\.0\.1|\.docker\.internal|example\.|change.?(this|me)|sqlite|^(dev|development|local)$",
    re.IGNORECASE,
)
DEVELOPMENT_COMMAND: Final = re.compile(
    r"\brunserver\w*|--reload(?![\w=-])|\bflask\b.* --debug\b|\bfastapi dev\b|\bnodemon\b|\bwatch(files|medo)\b"
    r"|\b(p?npm|yarn|bun)( run)? (start:)?dev\b|\bsleep infinity\b|\btail -f /dev/null|^pytest\b"
)
DEVELOPMENT_NAME: Final = re.compile(r"(^|[_-])(dev|develop|development|devcontainer|local|tests?|lint|ci)($|[_-])")
_WORD: Final = r"(SECRET|PASS(WORD|WD|PHRASE)?|PWD|TOKEN|KEY|DSN|CREDENTIAL|SALT|PEPPER|AUTH|WEBHOOK|LICEN[CS]E)S?"
_SECRET_NAME: Final = re.compile(rf"{_WORD}(?![A-Z])|(^|_)(PW|PIN|PRIVATE)(_|$)", re.IGNORECASE)
_ENDS_AS_SECRET: Final = re.compile(rf"({_WORD}|PW|PIN)$", re.IGNORECASE)
_SWITCH: Final = re.compile(r"true|false|yes|no|on|off|[01]", re.IGNORECASE)
_IN_A_URL: Final = re.compile(r"://[^/\s:@]*:(?!\$)[^\s@]+@|https?://(?!\$)[^/\s:@]+@")
_RANDOM_TEXT: Final = re.compile(
    r"(?<![A-Za-z0-9])(?=[A-Za-z]*\d)(?=[a-z0-9]*[A-Z])[A-Za-z0-9]{16}|[0-9a-f]{20}|-----BEGIN"
    r"|(?i:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})"
)
_ASSIGNED: Final = re.compile(rf"""(?i){_WORD}(=|["']: *)["']?[^\s$"']|--([\w-]*[_-])?{_WORD} +["']?[^\s$"'-]""")


def is_secret(name: str, value: str) -> bool:
    """Whether a variable may be a secret.  A number such as TOKEN_MINUTES, or a switch, is none."""
    if _SWITCH.fullmatch(value) or (value.isdigit() and not _ENDS_AS_SECRET.search(name)):
        return False
    return bool(_SECRET_NAME.search(name)) or contains_secret(value)


def contains_secret(text: str) -> bool:
    """Whether a value or a command seems to spell out a password or a key."""
    return any(pattern.search(text) for pattern in (_IN_A_URL, _RANDOM_TEXT, _ASSIGNED))
