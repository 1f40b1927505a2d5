"""What the recipes for cloud providers share.  They run as short child processes."""

import http.client
import json
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import Any, Final
from urllib.parse import urlsplit

_REQUEST_S: Final = 5.0
_MOST_PAUSE_S: Final = 4.0


class RetryableCloudError(Exception):
    """The address is not there yet, and another try may help."""


class FatalCloudError(Exception):
    """Another try would not help."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class CloudApi:
    """A JSON API with a bearer token.  It follows no redirect, which would leak the token."""

    def __init__(self, url: str, token: str, within_s: float) -> None:
        self._url = urlsplit(url)
        self._token = token
        self._ends_s = time.monotonic() + within_s
        self._pause_s = 0.25

    def request_json(self, path: str, body: object = None) -> Any:
        """GET the path, or POST the body to it.  Raises RetryableCloudError, FatalCloudError."""
        is_tls = self._url.scheme == "https"
        kind = http.client.HTTPSConnection if is_tls else http.client.HTTPConnection
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        method, sent = ("GET", None) if body is None else ("POST", json.dumps(body))
        timeout_s = min(_REQUEST_S, max(self._ends_s - time.monotonic(), 0.5))
        try:
            with closing(kind(self._url.netloc, timeout=timeout_s)) as connection:
                connection.request(method, self._url.path.rstrip("/") + path, sent, headers)
                reply = connection.getresponse()
                status = reply.status
                data = json.load(reply)
        except (OSError, http.client.HTTPException, ValueError) as failure:
            raise RetryableCloudError(f"its API gave no usable answer: {failure}") from None
        if status < 300:
            return data
        error = data.get("error", data)
        text = f"HTTP {status}: {error.get('message')}"
        if status == 429:
            self._pause_s = _MOST_PAUSE_S
        if status in (409, 412, 423, 429) or status >= 500:
            raise RetryableCloudError(text)
        raise FatalCloudError(text, error.get("code", ""))

    def list_all_pages(self, name: str) -> Iterator[Any]:
        """Yield the items of all pages."""
        page = 0
        has_more = True
        while has_more:
            page += 1
            data = self.request_json(f"/{name}?per_page=50&page={page}")
            yield from data[name]
            of_hetzner = data.get("meta", {}).get("pagination", {}).get("next_page")
            has_more = bool(of_hetzner or data.get("links", {}).get("pages", {}).get("next"))

    def back_off(self, why: str) -> None:
        """Wait longer each time, to stay below the rate limit.  Raises FatalCloudError at the deadline."""
        if time.monotonic() + self._pause_s > self._ends_s:
            raise FatalCloudError(why)
        time.sleep(self._pause_s)
        self._pause_s = min(2 * self._pause_s, _MOST_PAUSE_S)


Step = Callable[[CloudApi, str, Sequence[str]], None]
"""Gets the address and the machine's own addresses.  Returns only if it sees the address there."""


def retry_until_done(step: Step, api: CloudApi, address: str, own: Sequence[str]) -> None:
    """Repeat the step until it returns.  Each try reads first, so a lost answer does no harm."""
    while True:
        try:
            return step(api, address, own)
        except RetryableCloudError as waiting:
            api.back_off(str(waiting))


def main(provider: str, url: str, assign: Step, look: Step) -> None:
    """Run a recipe as the hook.  The verb `look` only tries the token."""
    _, verb, address, _, *own = sys.argv
    # People also paste a line like `export TOKEN="…"`.
    token = sys.stdin.read().rpartition("=")[2].strip().strip("\"'")
    if not (token.isascii() and token.isprintable() and len(token.split()) == 1):
        sys.exit(f"the secret `floating` must contain only the API token for {provider}")
    # It ends before it is killed, to say what it was waiting for.
    within_s = float(os.environ["FLIGHTMODE_WITHIN_S"]) - 2
    try:
        api = CloudApi(os.environ["FLIGHTMODE_API_URL"] or url, token, within_s)
        if verb == "look":
            look(api, address, own)
        else:
            retry_until_done(assign, api, address, own)
    except (FatalCloudError, RetryableCloudError) as refusal:
        sys.exit(f"{provider}: {refusal}")
    except (KeyError, TypeError, AttributeError, ValueError) as wrong:
        sys.exit(f"{provider}: its API gave an unexpected answer ({wrong!r})")
