"""How a deputy's certificate is named and identified."""

import hashlib
from typing import Final

_PREFIX: Final = "deputy."
"""No node can have a dot in its name, and no application machine's name may start like this."""


def deputy_common_name(person: str) -> str:
    """Return the common name on that person's certificate."""
    return f"{_PREFIX}{person}"


def person_from_common_name(name: str) -> str | None:
    """Return the person on a deputy's certificate, or None for any other common name."""
    return name.removeprefix(_PREFIX) if name.startswith(_PREFIX) else None


def fingerprint_of(der: bytes) -> str:
    """Return the SHA-256 fingerprint of a certificate in DER."""
    return hashlib.sha256(der).hexdigest()
