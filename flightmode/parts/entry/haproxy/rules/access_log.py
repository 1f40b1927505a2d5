"""Renders the rules with which HAProxy reports each request, and parses what it sends.  Pure.

HAProxy sends a datagram, and drops it if the controller is slow or away.  So no request waits for
the log.  It never sends a query string, or any header but `Host` and `User-Agent`.  A client's texts
travel in hexadecimal, so that they can't forge a field.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final
from urllib.parse import quote_from_bytes

from flightmode.model.web.access_log import SOCKET, LoggedRequest
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.parts.entry.haproxy.rules.quoting import quote_socket, quote_word

DATAGRAM_BYTES: Final = 2048
_TEXTS: Final = {
    "log_method": "method,bytes(0,16)",
    "log_host": "req.fhdr(host),field(-1,@),bytes(0,100)",
    "log_path": "path,bytes(0,300)",
    "log_agent": "req.fhdr(user-agent),bytes(0,160)",
}
_CACHED_TEXTS: Final = 2048
_MOST_WORKERS: Final = 50
_HARMLESS_PATH: Final = re.compile(rb"(?:/[A-Za-z0-9_.~-]{0,12})+")
"""Most paths are like this.  They need no encoding, and their segments are too short for a token."""
_PARAMETERS: Final = re.compile(rb"[;?#&]|%3[BbFf]")
_TOKEN: Final = re.compile(r"(?![a-z]{16})[A-Za-z0-9]{16}|[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-|%40")
"""Finds a long word that is not all lower case, a UUID, or an email address."""
_BASE64: Final = re.compile(r"(?=.*[a-z])(?=.*[A-Z])[\w-]{20,}")


def render_access_log(settings: EntrySettings) -> str:
    """Render the rules of the frontend `https`.

    They need its ACL `trusted`, and come before every rule that refuses a request.
    """
    site = settings.site
    if not site.has_access_log:
        return "# There is no access log."
    texts = " ".join(f"%[var(txn.{name}),hex]" for name in _TEXTS)
    is_probe = f"{{ req.fhdr(user-agent) -m beg Flightmode-probe }} {{ pathq -m str -- {quote_word(site.probe_path)} }}"
    return "\n    ".join(
        (
            f"log {quote_socket(settings, SOCKET)} len {DATAGRAM_BYTES} format raw local0",
            f"log-format 'request %pid %lc %ci %[var(txn.log_client)] %ST %B %Ta {texts}'",
            "option dontlognull",
            f"http-request set-log-level silent if {is_probe}",
            "http-request set-var(txn.log_client) req.hdr_ip(x-forwarded-for,-1) if trusted",
            *(f"http-request set-var(txn.{name}) {sample}" for name, sample in _TEXTS.items()),
        )
    )


def parse_datagram(datagram: bytes) -> LoggedRequest | None:
    """Return the request, or None for HAProxy's other messages, such as that of a failed handshake."""
    fields = datagram.decode(errors="replace").split()
    if fields[:1] != ["request"]:
        return None
    try:
        worker, number, source, forwarded_for, status, size, total, method, host, path, agent = fields[1:]
        return LoggedRequest(
            worker,
            int(number),
            source if forwarded_for == "-" else forwarded_for,
            _decode_word(method),
            _decode_word(host),
            _decode_path(path),
            int(status),
            int(size),
            int(total),
            _decode_user_agent(agent),
        )
    except ValueError:
        return None


def format_line(request: LoggedRequest, time_text: str) -> str:
    """Return the request's line in the file.  `time_text` is from `format_time`."""
    return (
        f"{time_text} {request.client} {request.method} {request.host} {request.path}"
        f' {request.status} {request.sent_bytes}B {request.total_ms}ms "{request.user_agent}"\n'
    )


def format_time(wall_s: float) -> str:
    """Return the time with which each line begins."""
    return datetime.fromtimestamp(wall_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _decode_hex(field: str) -> bytes:
    return b"-" if field == "-" else bytes.fromhex(field)


@lru_cache(maxsize=_CACHED_TEXTS)
def _decode_word(field: str) -> str:
    return quote_from_bytes(_decode_hex(field), safe=":[]")


@lru_cache(maxsize=_CACHED_TEXTS)
def _decode_user_agent(field: str) -> str:
    return json.dumps(_decode_hex(field).decode(errors="replace"))[1:-1]


@lru_cache(maxsize=_CACHED_TEXTS)
def _decode_path(field: str) -> str:
    path = _decode_hex(field)
    return path.decode() if _HARMLESS_PATH.fullmatch(path) else mask_path(path)


def mask_path(path: bytes) -> str:
    """Remove what may be a credential, as in the link of a password reset.

    The result is percent-encoded, so it is no markup in a terminal, a chat or a browser.
    """
    encoded = quote_from_bytes(_PARAMETERS.split(path, maxsplit=1)[0], safe="/%")
    segments = ("*" if _TOKEN.search(segment) or _BASE64.match(segment) else segment for segment in encoded.split("/"))
    return "/".join(segments) or "-"


@dataclass(slots=True)
class _WorkerCount:
    highest_number: int
    accounted_for: int
    """The requests that have come, were reported as lost, or ended before the first one that came."""
    missing_before: int = 0


class LostRequests:
    """Counts the requests whose datagrams were dropped.

    Each worker numbers its datagrams.  Its threads may send them out of order, or give two the same
    number.  So only the highest number is compared with how many have come.
    """

    def __init__(self) -> None:
        self._workers: dict[str, _WorkerCount] = {}

    def count_new(self, requests: Iterable[LoggedRequest]) -> int:
        """Return how many more are lost.  They must be missing in two calls, because they may only be late."""
        for request in requests:
            count = self._workers.get(request.worker)
            if count is None:
                count = _WorkerCount(request.number, request.number)
                self._workers[request.worker] = count
            elif request.number > count.highest_number:
                count.highest_number = request.number
            count.accounted_for += 1
        total_lost = 0
        for count in self._workers.values():
            missing = max(0, count.highest_number + 1 - count.accounted_for)
            lost = min(missing, count.missing_before)
            count.accounted_for += lost
            count.missing_before = missing - lost
            total_lost += lost
        for worker in list(self._workers)[:-_MOST_WORKERS]:
            del self._workers[worker]
        return total_lost
