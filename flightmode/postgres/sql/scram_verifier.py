"""Makes and checks SCRAM verifiers.  PostgreSQL stores only these (RFC 5802, 5803)."""

import hmac
import os
import re
from base64 import b64decode, b64encode
from hashlib import pbkdf2_hmac, sha256
from typing import Final
from unicodedata import normalize

_ITERATIONS: Final = 4096
_SCRAM: Final = re.compile(r"SCRAM-SHA-256\$(\d+):([^$]+)\$([^:]+):.+")
"""Iterations, salt, stored key (scram-common.c, scram_build_secret)."""


def matches_password(verifier: str | None, password: str) -> bool:
    """Whether the password matches the verifier.

    A role without a password has the verifier None.
    """
    found = _SCRAM.fullmatch(verifier or "")
    if found is None:
        return False
    iterations, salt, stored = found.groups()
    key, _ = _derive_keys(password, b64decode(salt), int(iterations))
    return hmac.compare_digest(key, b64decode(stored))


def make_verifier(password: str) -> str:
    """Return a verifier for the password, with a new salt."""
    salt = os.urandom(16)
    parts = (b64encode(each).decode() for each in (salt, *_derive_keys(password, salt, _ITERATIONS)))
    return "SCRAM-SHA-256${}:{}${}:{}".format(_ITERATIONS, *parts)


def _derive_keys(password: str, salt: bytes, iterations: int) -> tuple[bytes, bytes]:
    """Return the stored key and the server key."""
    salted = pbkdf2_hmac("sha256", normalize("NFKC", password).encode(), salt, iterations)
    stored = sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    return stored, hmac.digest(salted, b"Server Key", "sha256")
