"""Tells whether what PostgreSQL has stored for a role was made from a given password.  Pure."""

import base64
import hashlib
import hmac
import os
import re
import unicodedata
from typing import Final

_SCRAM: Final = re.compile(r"SCRAM-SHA-256\$([1-9][0-9]{0,5}):((?:[A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}==)\$(.+)")
"""PostgreSQL's salt has 16 bytes.  A million rounds or more are refused, because they take too long."""


def matches_password(verifier: str, role: str, password: str) -> bool:
    """Whether `PASSWORD 'password'` can have stored this `rolpassword`.  It may be a verifier itself."""
    if verifier in (password, f"md5{hashlib.md5(os.fsencode(password + role), usedforsecurity=False).hexdigest()}"):
        return True
    if not (found := _SCRAM.fullmatch(verifier)):
        return False
    rounds, salt = int(found[1]), base64.b64decode(found[2])
    # PostgreSQL normalizes a password, unless it has a character that SASLprep forbids.
    spellings = {password, unicodedata.normalize("NFKC", password)}
    return any(_derive_scram_keys(os.fsencode(each), salt, rounds) == found[3] for each in spellings)


def _derive_scram_keys(password: bytes, salt: bytes, rounds: int) -> str:
    """Return the StoredKey and the ServerKey of RFC 5802, as PostgreSQL writes them."""
    salted = hashlib.pbkdf2_hmac("sha256", password, salt, rounds)
    stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    return ":".join(base64.b64encode(each).decode() for each in (stored, hmac.digest(salted, b"Server Key", "sha256")))
