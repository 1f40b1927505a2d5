"""The connection to the authority, for `client.py`."""

import ssl
import time
from email.utils import mktime_tz, parsedate_tz
from typing import Any, Final

import requests
from acme import messages
from acme.client import ClientNetwork
from josepy.jwa import ES256
from requests.adapters import HTTPAdapter

from flightmode import __version__
from flightmode.trusted_authorities import accept_private_authorities

TIMEOUT_S: Final = 30
_NONCE_TRIES: Final = 15


class AcmeNetwork(ClientNetwork):
    """Signs requests, and remembers the status and the headers of the last answer.

    It trusts the system's roots, and `roots`.
    """

    def __init__(self, roots: str) -> None:
        agent = f"Flightmode/{__version__}"
        super().__init__(alg=ES256, user_agent=agent, timeout=TIMEOUT_S)
        trust = accept_private_authorities(ssl.create_default_context())
        if roots:
            # Comments between the roots may have any characters.
            trust.load_verify_locations(cadata=roots.encode("ascii", "ignore").decode())
        self.session.mount("https://", _SslContextAdapter(trust))
        self.session.hooks["response"].append(self._remember_reply)
        self.status = 0
        self._date = ""
        self._retry_after = ""

    def server_time_s(self) -> float:
        """Return the authority's time at its last answer, or ours if it did not say."""
        return _parse_http_date(self._date) or time.time()

    def retry_after_s(self) -> float:
        """Return the pause that the last answer asks for, or 0."""
        if self._retry_after.isdecimal():
            return float(self._retry_after)
        return max(_parse_http_date(self._retry_after) - self.server_time_s(), 0.0)

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """Post a signed request.  The library alone would give up after two refused nonces."""
        for _ in range(_NONCE_TRIES):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as refusal:
                if refusal.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)

    def _remember_reply(self, reply: requests.Response, **_: Any) -> None:
        self.status = reply.status_code
        self._date = reply.headers.get("Date", "")
        self._retry_after = reply.headers.get("Retry-After", "").strip()


class _SslContextAdapter(HTTPAdapter):
    """Verifies servers with a given context."""

    def __init__(self, trust: ssl.SSLContext) -> None:
        self._trust = trust
        super().__init__()

    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*args, **kwargs)
        return host, {**pool, "ssl_context": self._trust}


def _parse_http_date(date: str) -> float:
    """Return the time of an HTTP date, or 0 if it is none."""
    parts = parsedate_tz(date)
    return 0.0 if parts is None else float(mktime_tz(parts))
