"""Signed links: a link can only acknowledge one alarm, and is valid for a day.  Pure.

Mail and SMS have no buttons.  Every node can make such a link and check it, for all have the secret
that it is signed with.
"""

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

PATH: Final = "/acknowledge/"
LASTS_S: Final = 86400.0
_PURPOSE: Final = b"flightmode: a link that acknowledges an alarm"
"""The secret has other uses too.  This label makes the signatures valid only for links."""


@dataclass(frozen=True, slots=True)
class AckLink:
    """What a link authorizes."""

    question: str
    """The alarm, as its buttons name it."""
    who: str
    """To whom it was sent."""
    until_wall_s: float


def sign_link(secret: str, link: AckLink) -> str:
    """Encode and sign a link, as the part of the URL after `PATH`."""
    text = f"{link.question}\n{link.who}\n{link.until_wall_s:.0f}".encode()
    return f"{_encode_base64(text)}.{_encode_base64(_signature(secret, text))}"


def verify_link(secret: str, given: str, wall_s: float) -> AckLink | None:
    """Verify and decode a link.  Returns None if its signature is wrong or it has expired."""
    said, _, signature = given.partition(".")
    try:
        text, shown = _decode_base64(said), _decode_base64(signature)
    except ValueError:
        return None
    if not hmac.compare_digest(_signature(secret, text), shown):
        return None
    question, who, until = text.decode().split("\n")
    return AckLink(question, who, float(until)) if wall_s < float(until) else None


def _signature(secret: str, text: bytes) -> bytes:
    key = hmac.digest(secret.encode(), _PURPOSE, sha256)
    return hmac.digest(key, text, sha256)


def _encode_base64(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


def _decode_base64(text: str) -> bytes:
    return urlsafe_b64decode(text.encode("ascii") + b"=" * (-len(text) % 4))
