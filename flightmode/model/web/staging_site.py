"""The staging site as the web entries know it, and the password that opens it."""

import base64
import hashlib
from dataclasses import dataclass
from typing import Final

LOGIN: Final = "staging"
"""The user name that a browser asks for."""
SECRET: Final = "staging-site"
"""The file in secrets/ with the password."""


@dataclass(frozen=True, slots=True)
class StagingSite:
    """Where the entries send the requests for the staging site."""

    domain: str
    machine: str
    port: int
    digest: str
    """The result of `digest_password`."""


def authorization_header(password: str) -> str:
    """Return the value of the header `Authorization`."""
    return f"Basic {base64.b64encode(f'{LOGIN}:{password}'.encode()).decode()}"


def digest_password(password: str) -> str:
    """Hash the header twice.  The first hash is the browser's cookie, so no entry stores that.

    The password is random, so a fast hash is enough.
    """
    cookie = hashlib.sha256(authorization_header(password).encode()).hexdigest().upper()
    return hashlib.sha256(cookie.encode()).hexdigest().upper()
