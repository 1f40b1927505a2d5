"""Turns the HTTP status of a provider's API into an error."""

import re
from collections.abc import Iterable

from flightmode.errors import DnsError, DnsRefused
from flightmode.parts.entry.dns.providers.credentials import mask_secrets


def error_for_http_status(who: str, status: int, body: str, secrets: Iterable[str]) -> DnsError:
    """Return DnsRefused if a person must act, and DnsError if another try may work."""
    reasons = re.findall(r'"(?:message|reason)"\s*:\s*"((?:[^"\\]|\\.)+)"', body)
    detail = f" ({mask_secrets('; '.join(reasons), secrets)})" if reasons else ""
    text = f"{who} answers HTTP {status}{detail}"
    if status in (401, 403):
        return DnsRefused(f"{text}: check the secret `dns` and its permissions")
    # These four mean: too slow, a conflict, locked by another change, too many requests.
    if 400 <= status < 500 and status not in (408, 409, 423, 429):
        return DnsRefused(text)
    return DnsError(text)
