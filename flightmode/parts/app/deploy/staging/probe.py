"""Requests a page of the staging site through one entry, first without the password and then with it.

This file is sent to the site's machine, whose system Python runs it.  So it imports only the standard
library.  It reads a `StagingProbe` as JSON, and exits with the reason if the site fails.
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
    """The page to request, and the entry to connect to."""

    host: str
    port: int
    domain: str
    path: str
    authorization: str
    within_s: float


def find_problem(probe: StagingProbe) -> str:
    """Return what is wrong, or an empty text."""
    try:
        without_password = _get_page(probe, "")
        with_password = _get_page(probe, probe.authorization)
    except (OSError, http.client.HTTPException) as failure:
        return f"it does not answer: {getattr(failure, 'strerror', None) or failure}"
    if without_password.getheader("WWW-Authenticate") != 'Basic realm="staging"':
        return f"it does not know the site yet, and answers {without_password.status} without the password"
    if with_password.status >= 500:
        return f"GET {probe.path} answers {with_password.status}"
    # An entry sets this cookie only on an answer that it has passed on.
    if "flightmode-staging=" not in with_password.getheader("Set-Cookie", ""):
        return "it has another password than this computer"
    return ""


def _get_page(probe: StagingProbe, authorization: str) -> http.client.HTTPResponse:
    # The certificate may not have the site's name yet, and the address is one of the cluster's.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    connection = http.client.HTTPSConnection(probe.host, probe.port, timeout=10, context=tls)
    headers = {"Host": probe.domain, "User-Agent": "Flightmode-probe"}
    if authorization:
        headers["Authorization"] = authorization
    try:
        connection.request("GET", probe.path, headers=headers)
        return connection.getresponse()
    finally:
        connection.close()


def main() -> None:
    """Try until the site answers, or the time is over."""
    probe = StagingProbe(**json.load(sys.stdin))
    began_s = time.monotonic()
    while problem := find_problem(probe):
        if time.monotonic() - began_s >= probe.within_s:
            sys.exit(problem)
        time.sleep(_POLL_S)


if __name__ == "__main__":
    main()
