"""Turns a failed call to the authority into a text that says what to do."""

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

import requests
from acme import messages

_LONGEST_DETAIL: Final = 300
_REACH: Final = "Check that port 80 of each address in DNS reaches an entry from the internet"
_DNS: Final = "Check the domain's name servers and its A and AAAA records"
_TXT: Final = "Check that the domain's NS records name the provider of [entry.dns], and its DNSSEC"
_NAMES: Final = "Correct entry.domains"
_EMAIL: Final = "Correct entry.acme_email"
_STATUS: Final = "Look at the authority's status page"
_TO_DO: Final[Mapping[str | None, str]] = {
    "caa": "Allow this authority in the domain's CAA records",
    "connection": _REACH,
    "dns": _DNS,
    "dnssec": _DNS,
    "externalAccountRequired": 'Choose another authority, or set entry.certificate = "own"',
    "incorrectResponse": _REACH,
    "invalidContact": _EMAIL,
    "invalidEmail": _EMAIL,
    "rateLimited": "Stop other programs that order certificates for these domains",
    "rejectedIdentifier": _NAMES,
    "serverInternal": _STATUS,
    "unknownHost": _DNS,
    "unsupportedContact": _EMAIL,
    "unsupportedIdentifier": _NAMES,
}


def describe_refusal(refusal: messages.Error, domain: str = "", *, by_dns: bool = False) -> str:
    """Describe an error of the authority.  `domain`: the one whose validation has failed."""
    reason = str(refusal.detail or refusal.description or refusal.typ)
    words = "".join(character if character.isprintable() else " " for character in reason).split()
    detail = " ".join(words)[:_LONGEST_DETAIL].rstrip(".")
    what = f"could not validate {domain}" if domain else "refuses"
    to_do = _TO_DO.get(refusal.code, _REACH if domain else "Run `flightmode explain FM730`")
    if by_dns and to_do in (_REACH, _DNS):
        to_do = _TXT
    return f'the authority {what}: "{detail}". {to_do}'


def describe_failure(failure: Exception, directory: str, status: int) -> str:
    """Describe any failure.  `status` is that of the last answer."""
    authority = f"the authority at {urlsplit(directory).hostname}"
    match failure:
        case messages.Error():
            return describe_refusal(failure)
        case requests.exceptions.SSLError():
            return (
                f"{authority} has a TLS certificate that this node does not trust. Check the "
                "node's clock. Put the roots of a private authority into the secret entry-ca"
            )
        case requests.ConnectionError() | requests.Timeout():
            return f"{authority} does not answer. Check entry.acme_directory, and that the nodes reach the internet"
        case _ if status >= 500 or status == 429:
            return f"{authority} answers with HTTP {status}. {_STATUS}"
        case _:
            return (
                f"{authority} does not answer in ACME (HTTP {status}, {type(failure).__name__}). "
                "Check entry.acme_directory"
            )
