"""Finds the application's keys and other secrets, and whether others can know them."""

from __future__ import annotations

import hmac
import os
import re
import sys
from typing import Iterator

from .facts import KeyFact
from .loaded_process import LoadedProcess, find_class
from .project_files import SHORTEST_KEY, search_archive, search_image
from .variable_names import CREDENTIAL, ENCRYPTION_KEY, NO_SECRET, OWN_KEY, SIGNING_KEY

_PLACEHOLDER = re.compile(rb"(?i)(change|replace)[-_ ]?(me|this|it)\b|your[-_ ]secret|^(secret|none|password)$")
_FIRST_PASSWORD = re.compile(r"(?i)(\w+_)?(admin|superuser)_password")
_NAMES_SOMETHING = re.compile(rb"[/~][\w./-]*\.\w+|/run/.*|\w+://.*|[A-Za-z_]+(\.[A-Za-z_]\w*)+|arn:.*|alias/.*")
"""A file, a URL, a dotted path, or the name of a key that a provider holds."""
_SAMPLE = re.compile(rb"(?i)test|dummy|example|sample|fake|xxx|your|local|12345|00000")


def ask_keys(process: LoadedProcess) -> None:
    """Note each key's flaw, and a digest by which two processes can be compared."""
    facts = process.facts
    keys = _select_keys(process.settings)
    constants = _select_keys(
        {name: constant for name, constant in process.constants.items() if name not in keys.values()}
    )
    # A constant may be a default that a setting replaces.
    used = set(keys or (constants if {"jwt", "jose", "itsdangerous"} & {*sys.modules} and not facts.framework else ()))
    keys = {**constants, **keys}
    if not process.settings.get("SECRET_KEY") and not facts.load_error and _needs_key(process):
        facts.keys.append(KeyFact("SECRET_KEY", [], "empty", facts.framework == "flask" or _has_sessions()))
    for variable in facts.variables if not keys and not facts.keys else ():
        if SIGNING_KEY.fullmatch(variable.name) and not variable.is_set:
            facts.keys.append(KeyFact(variable.name, [], "empty", False))
    if not keys and not facts.keys:
        facts.unasked.append("the signing key: none was found in the settings")
    others = [(fact, value) for fact, value in _list_other_secrets(process) if value not in keys]
    fallbacks = _list_fallback_keys(process)
    committed = _find_committed(process, {*keys, *fallbacks, *(value for _, value in others)})
    for key, name in keys.items():
        digest = hmac.new(process.request.salt.encode(), key, "sha256").hexdigest()[:8]
        fact = KeyFact(name, [digest], "", key in used, _find_holding_variable(process, key))
        if key in committed:
            fact.flaw = "committed"
        elif _PLACEHOLDER.search(key):
            fact.flaw = "placeholder"
        elif len(key) < SHORTEST_KEY:
            fact.flaw = "short"
        facts.keys.append(fact)
    for fact, value in others:
        if value in committed or (fact.is_used and _PLACEHOLDER.search(value)):
            fact.flaw = "committed" if value in committed else "placeholder"
            fact.variable = _find_holding_variable(process, value)
            facts.keys.append(fact)
    # A text in place of the list makes each letter a key.
    facts.has_known_fallback = any(len(key) < 2 or _PLACEHOLDER.search(key) or key in committed for key in fallbacks)


def _find_holding_variable(process: LoadedProcess, key: bytes) -> str:
    return next((name for name, value in process.given.items() if os.fsencode(value) == key), "")


def _find_committed(process: LoadedProcess, values: set[bytes]) -> set[bytes]:
    if not process.facts.is_image:
        return search_archive(values, process.request.archive)
    modules = [names["__file__"] for names in process.list_own_modules().values()]
    return search_image(values, process.given["PWD"], modules)


def _list_other_secrets(process: LoadedProcess) -> Iterator[tuple[KeyFact, bytes]]:
    """Yield the secrets beside the signing key, each with its value.

    A key of the application's own is known by its name.  The credential of a service must look real too,
    because projects commit harmless defaults for services that they don't use.
    """
    replaced = {name.upper() for name in process.settings}
    constants = {name: value for name, value in process.constants.items() if name.upper() not in replaced}
    for name, value in {**constants, **process.settings}.items():
        # An application uses the first key of a list.
        first = value[0] if type(value) in (list, tuple) and value else value
        if type(first) not in (str, bytes) or not first or SIGNING_KEY.fullmatch(name) or NO_SECRET.search(name):
            continue
        secret = os.fsencode(first)
        is_setting = name in process.settings
        if _NAMES_SOMETHING.fullmatch(secret):
            continue
        if ENCRYPTION_KEY.search(name):
            yield KeyFact(name, [], "", is_setting, purpose="encryption"), secret
        elif OWN_KEY.search(name):
            yield KeyFact(name, [], "", is_setting, purpose="other"), secret
        elif is_setting and _FIRST_PASSWORD.fullmatch(name):
            yield KeyFact(name, [], "", False), secret
        elif CREDENTIAL.search(name) and _looks_real(secret):
            yield KeyFact(name, [], "", False, purpose="other"), secret


def _looks_real(secret: bytes) -> bool:
    is_mixed = re.search(rb"\d", secret) and re.search(rb"[A-Za-z]", secret)
    return (
        len(secret) >= SHORTEST_KEY and bool(is_mixed) and not (_SAMPLE.search(secret) or _PLACEHOLDER.search(secret))
    )


def _list_fallback_keys(process: LoadedProcess) -> list[bytes]:
    """Django and Flask accept a signature by any of these, even by the empty one that `"".split(",")` gives."""
    keys = process.settings.get("SECRET_KEY_FALLBACKS") or ()
    return [os.fsencode(key) for key in keys if isinstance(key, (str, bytes))]


def _select_keys(values: dict[str, object]) -> dict[bytes, str]:
    keys: dict[bytes, str] = {}
    for name in sorted(filter(SIGNING_KEY.fullmatch, values), key=lambda name: name != "SECRET_KEY"):
        if isinstance(value := values[name], (str, bytes)) and value:
            keys.setdefault(os.fsencode(value), name)
    return keys


def _has_sessions() -> bool:
    return "django.contrib.sessions" in sys.modules


def _needs_key(process: LoadedProcess) -> bool:
    if process.facts.framework != "flask":
        return process.facts.framework == "django"
    own = process.list_own_modules().values()
    signs = any(names.get(name, False) is find_class("flask", name) for names in own for name in ("session", "flash"))
    return (signs or bool({"flask_login", "flask_wtf"} & {*sys.modules})) and "flask_session" not in sys.modules
