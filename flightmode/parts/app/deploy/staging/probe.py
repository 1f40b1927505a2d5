"""Visits the staging site through one entry, without its password and with it.

This file is sent to the site's machine, and Debian's Python runs it.  So it imports only the
standard library.  It reads a `StagingProbe` as JSON, and exits with the reason if the site fails.
"""

import http.client
import json
import ssl
import sys
import time
from dataclasses import dataclass

_POLL_S = 0.5


@dataclass(frozen=True)
class StagingProbe:
    """What to ask, and where."""

    host: str
    port: int
    domain: str
    path: str
    authorization: str
    within_s: float


def find_problem(visit: StagingProbe) -> str:
    """Return what is wrong, or nothing."""
    try:
        closed, opened = _get_page(visit, ""), _get_page(visit, visit.authorization)
    except (OSError, http.client.HTTPException) as failure:
        return f"it does not answer: {getattr(failure, 'strerror', None) or failure}"
    if closed.getheader("WWW-Authenticate") != 'Basic realm="staging"':
        return f"it does not know the site yet, and answers {closed.status} without the password"
    if opened.status >= 500:
        return f"GET {visit.path} answers {opened.status}"
    # An entry sets this cookie only on an answer that it has passed on.
    if "flightmode-staging=" not in opened.getheader("Set-Cookie", ""):
        return "it has another password than this computer"
    return ""


def _get_page(visit: StagingProbe, authorization: str) -> http.client.HTTPResponse:
    # The certificate may not have the site's name yet, and the address is one of the cluster's.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    link = http.client.HTTPSConnection(visit.host, visit.port, timeout=10, context=tls)
    headers = {"Host": visit.domain, "User-Agent": "Flightmode-probe"}
    headers |= {"Authorization": authorization} if authorization else {}
    try:
        link.request("GET", visit.path, headers=headers)
        return link.getresponse()
    finally:
        link.close()


def main() -> None:
    """Try until the site answers, or the time is over."""
    visit, began_s = StagingProbe(**json.load(sys.stdin)), time.monotonic()
    while problem := find_problem(visit):
        if time.monotonic() - began_s >= visit.within_s:
            sys.exit(problem)
        time.sleep(_POLL_S)


if __name__ == "__main__":
    main()
