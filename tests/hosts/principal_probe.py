"""Finds out what the calling process can reach of its own lab's cluster.  It changes nothing.

It uses every key, token and password that it can read.  Its argument is a JSON object, and it
prints the columns of reference/security.md's table that it has reached.
"""

import glob
import hashlib
import http.client
import json
import os
import re
import ssl
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

import psycopg

PLACES = (
    "/etc/flightmode",
    "/var/lib/flightmode",
    "/run/flightmode*",
    "/proc/*/root/etc/flightmode",
)
MOST_BYTES = 1 << 20


def read_files(places: list[str]) -> Iterator[tuple[str, bytes]]:
    """Yield what can be read.  Known names are tried too, because a directory may hide its list."""
    roots = [each for pattern in places for each in glob.glob(pattern)]
    paths = [f"{top}/{name}" for root in roots for top, _, names in os.walk(root) for name in names]
    paths += [f"{root}/{name}" for root in roots for name in ("secrets/backup-key", "tls/node.key")]
    paths += glob.glob("/proc/*/environ") if PLACES[0] in places else []
    for path in paths:
        with suppress(OSError):
            if os.path.isfile(path) and os.path.getsize(path) < MOST_BYTES:
                with open(path, "rb") as file:
                    yield path, file.read()


def split_words(text: bytes) -> list[bytes]:
    return re.split(rb"[\s\0=\"':@]", text)


def ask(host: str, port: int, path: str, body: str | None, key: str, token: str = "") -> bool:
    """Whether the request succeeds with this key or token."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    headers = {"content-type": "application/json"}
    headers |= {"authorization": f"Bearer {token}"} if token else {}
    try:
        if key:
            context.load_cert_chain(key.replace(".key", ".crt"), key)
        with closing(http.client.HTTPSConnection(host, port, context=context, timeout=3)) as link:
            link.request("GET" if body is None else "POST", path, body, headers)
            with link.getresponse() as answer:
                return answer.status < 300
    except OSError, http.client.HTTPException:
        return False


def can_log_in(**where: Any) -> bool:
    try:
        psycopg.connect(dbname="ledger", connect_timeout=5, **where).close()
    except psycopg.OperationalError:
        return False
    return True


def list_reached(asked: dict[str, Any]) -> list[str]:
    """`asked["digests"]` maps the SHA-256 of each secret to its name."""
    host, files = asked["host"], dict(read_files(asked["places"]))
    words = {word for text in files.values() for word in split_words(text)}
    digests = {hashlib.sha256(word).hexdigest(): word for word in words}
    known = {name: digests[each].decode() for each, name in asked["digests"].items() if each in digests}
    pairs = {text: path for path, text in reversed(files.items()) if path.endswith((".key", ".pem"))}
    keys = ["", *pairs.values()]
    callers = [(key, "") for key in keys] + [("", known.get("api-token", ""))]
    is_superuser = can_log_in(host="/run/flightmode/postgres", user="postgres")
    reached = {
        "status": any(ask(host, asked["api"], "/status", None, *each) for each in callers),
        "data": is_superuser or ("app" in known and can_log_in(host=host, user="app", password=known["app"])),
        "superuser": is_superuser,
        "backups": bool(known.keys() & {"backup-key", "backup-passphrase"}),
        "DNS": "dns" in known,
        "orders": any(ask(host, asked["api"], *asked["order"], *each) for each in callers),
        "etcd": any(ask(host, asked["etcd"], "/version", None, key) for key in keys),
    }
    return [name for name, is_reached in reached.items() if is_reached]


if __name__ == "__main__":
    print(",".join(list_reached(json.loads(sys.argv[1]))))
