"""Decides which requests to the local port come from the operator's own browser.

Other users of this machine can connect to the port, and so can every website in the browser.

- A link with a token admits one browser, once.  The browser gets a cookie for it.
- Browsers send the cookies of 127.0.0.1 to all of its ports, and so to other users' servers.  So
  the page lives below a secret path, and the cookie is limited to that path.
- `Host` must be this port's address.  A website that points its own name at it sends that name.
"""

import hmac
import secrets
from collections.abc import Callable, Mapping
from typing import Final

LOOPBACK: Final = "127.0.0.1"
COOKIE: Final = "flightmode"
TOKEN_S: Final = 300.0


def _equals_constant_time(given: str, secret: str) -> bool:
    return hmac.compare_digest(given.encode(errors="replace"), secret.encode())


class BrowserSession:
    """The secrets of one run of the command."""

    def __init__(self, port: int, now_s: Callable[[], float]) -> None:
        self.host = f"{LOOPBACK}:{port}"
        self.prefix = secrets.token_urlsafe(18)
        self.cookie = secrets.token_urlsafe(32)
        self._now_s = now_s
        self._token: str | None = None
        self._expires_s = 0.0

    def new_login_link(self) -> str:
        """Return a link that admits one browser.  Earlier links stop working."""
        self._token, self._expires_s = secrets.token_urlsafe(32), self._now_s() + TOKEN_S
        return f"http://{self.host}/?token={self._token}"

    def redeem_token(self, token: str) -> bool:
        """Whether the token is valid.  A valid token is used up."""
        if self._token is None or self._now_s() >= self._expires_s or not _equals_constant_time(token, self._token):
            return False
        self._token = None
        return True

    def has_expected_host(self, headers: Mapping[str, str]) -> bool:
        """Whether the browser meant this port.  Browsers leave out port 80."""
        return headers.get("host") in (self.host, self.host.removesuffix(":80"))

    def is_authenticated(self, prefix: str, cookies: Mapping[str, str]) -> bool:
        """Whether the request has both the secret path and the cookie."""
        return _equals_constant_time(prefix, self.prefix) and _equals_constant_time(
            cookies.get(COOKIE, ""), self.cookie
        )

    def is_same_origin(self, method: str, headers: Mapping[str, str]) -> bool:
        """Whether the page itself, or the user, has caused the request.

        Another port of this machine is `same-site`, and is refused too.
        """
        own = f"http://{headers.get('host')}"
        origin, site = headers.get("origin"), headers.get("sec-fetch-site")
        if method == "GET":
            return origin in (None, own) and site in (None, "none", "same-origin")
        return origin == own and site in (None, "same-origin")
