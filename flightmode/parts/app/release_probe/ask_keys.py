"""Finds the keys that sign sessions and tokens, and whether others can know them."""

from __future__ import annotations

import gzip
import hmac
import os
import re
import sys

from .facts import KeyFact
from .loaded_process import LoadedProcess, find_class
from .variable_names import SIGNING_KEY

_PLACEHOLDER = re.compile(rb"(?i)(change|replace)[-_ ]?(me|this|it)\b|your[-_ ]secret|^(secret|none|password)$")
_FIRST_PASSWORD = re.compile(r"(?i)(\w+_)?(admin|superuser)_password")
_SHORTEST = 16
_CHUNK_BYTES = 2**22


def ask_keys(process: LoadedProcess) -> None:
    """Note each key's flaw, and a digest by which two processes can be compared."""
    facts = process.facts
    keys = _select_keys(process.settings)
    constants = _select_keys({name: each for name, each in process.constants.items() if name not in keys.values()})
    # A constant may be a default that a setting replaces.
    used = set(keys or (constants if {"jwt", "jose", "itsdangerous"} & {*sys.modules} and not facts.framework else ()))
    keys = {**constants, **keys}
    if not process.settings.get("SECRET_KEY") and not facts.load_error and _needs_key(process):
        facts.keys.append(KeyFact("SECRET_KEY", [], "empty", facts.framework == "flask" or _has_sessions()))
    for each in facts.variables if not keys and not facts.keys else ():
        if SIGNING_KEY.fullmatch(each.name) and not each.is_set:
            facts.keys.append(KeyFact(each.name, [], "empty", False))
    if not keys and not facts.keys:
        facts.unasked.append("the signing key: none was found in the settings")
    for name, value in process.settings.items():
        is_password = _FIRST_PASSWORD.fullmatch(name) and isinstance(value, str) and value
        if is_password and _is_committed(os.fsencode(value), process.request.archive):
            facts.keys.append(KeyFact(name, [], "committed", False))
    for key, name in keys.items():
        variable = next((each for each, value in process.given.items() if os.fsencode(value) == key), "")
        digest = hmac.new(process.request.salt.encode(), key, "sha256").hexdigest()[:8]
        fact = KeyFact(name, [digest], "", key in used, variable)
        if _is_committed(key, process.request.archive):
            fact.flaw = "committed"
        elif _PLACEHOLDER.search(key):
            fact.flaw = "placeholder"
        elif len(key) < _SHORTEST:
            fact.flaw = "short"
        facts.keys.append(fact)
    _ask_fallback_keys(process)


def _ask_fallback_keys(process: LoadedProcess) -> None:
    """Django and Flask accept a signature by any of these, even by the empty one that `"".split(",")` gives."""
    for each in process.settings.get("SECRET_KEY_FALLBACKS") or ():
        if isinstance(each, (str, bytes)):
            key = os.fsencode(each)
            # A text in place of the list makes each letter a key.
            if len(key) < 2 or _PLACEHOLDER.search(key) or _is_committed(key, process.request.archive):
                process.facts.has_known_fallback = True


def _select_keys(values: dict[str, object]) -> dict[bytes, str]:
    found: dict[bytes, str] = {}
    for name in sorted(filter(SIGNING_KEY.fullmatch, values), key=lambda each: each != "SECRET_KEY"):
        if isinstance(value := values[name], (str, bytes)) and value:
            found.setdefault(os.fsencode(value), name)
    return found


def _has_sessions() -> bool:
    return "django.contrib.sessions" in sys.modules


def _needs_key(process: LoadedProcess) -> bool:
    if process.facts.framework != "flask":
        return process.facts.framework == "django"
    own = process.list_own_modules().values()
    signs = any(names.get(each, False) is find_class("flask", each) for names in own for each in ("session", "flash"))
    return (signs or bool({"flask_login", "flask_wtf"} & {*sys.modules})) and "flask_session" not in sys.modules


def _is_committed(key: bytes, archive: str) -> bool:
    """Search the archive, because the build may have written a key into the release."""
    forms = {key, repr(key)[2:-1].encode()}
    if len(key) < _SHORTEST:
        # It could be a part of any word.
        forms = {form % key for form in (b'"%s"', b"'%s'", b"=%s\n", b": %s\n")}
    with gzip.open(archive) as files:
        text = b""
        while chunk := files.read(_CHUNK_BYTES):
            text = text[-max(map(len, forms)) :] + chunk
            if any(each in text for each in forms):
                return True
    return False
