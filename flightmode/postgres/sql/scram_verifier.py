"""Checks a password against its SCRAM verifier,
which is all that PostgreSQL stores (RFC 5802, 5803)."""

import hmac
import re
from base64 import b64decode
from hashlib import pbkdf2_hmac, sha256
from typing import Final
from unicodedata import normalize

_SCRAM: Final = re.compile(r"SCRAM-SHA-256\$(\d+):([^$]+)\$([^:]+):.+")
"""Iterations, salt, stored key (scram-common.c, scram_build_secret)."""


def is_of(verifier: str | None, password: str) -> bool:
    """Whether the password matches the verifier.

    A role without a password has the verifier None.
    """
    found = _SCRAM.fullmatch(verifier or "")
    if found is None:
        return False
    iterations, salt, stored = found.groups()
    salted = pbkdf2_hmac(
        "sha256", normalize("NFKC", password).encode(), b64decode(salt), int(iterations)
    )
    key = sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    return hmac.compare_digest(key, b64decode(stored))
