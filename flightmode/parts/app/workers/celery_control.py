"""Asks running Celery workers about themselves, as `celery inspect` does, but without loading the application.

A question is published on the workers' control channel, and names the list to which they append their replies.
"""

import base64
import io
import json
import pickle
import secrets
import socket
import time
from collections.abc import Sequence
from typing import Any, Final

from flightmode.parts.app.workers.rules.layers import UNTRUSTED_JSON_FAULTS
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

_REPLY_S: Final = 4.0


class _DataUnpickler(pickle.Unpickler):
    """Reads the reply of an application with `task_serializer = "pickle"`.  It imports and calls nothing."""

    def find_class(self, _module: str, _name: str, /) -> Any:
        return lambda *_: {}


def ask_celery_workers(
    connection: BlockingCacheConnection, database: int, prefix: str, exchange: str, methods: Sequence[str]
) -> list[tuple[str, str, Any]]:
    """Return the method, the node's name and the value of each reply that comes in time.  Raises OSError."""
    send = connection.send_command
    # Each machine has one list, so late replies don't pile up.
    reply_queue = f"flightmode:replies:{socket.gethostname()}"
    tickets = {secrets.token_hex(8): method for method in methods}
    send("SELECT", str(database))
    expected = 0
    for ticket, method in tickets.items():
        question = _encode_question(method, ticket, exchange, reply_queue)
        # The second channel is that of `fanout_prefix = False`.
        channels = (f"{prefix}/{database}.{exchange}", f"{prefix}{exchange}")
        expected += sum(int(send("PUBLISH", channel, question)) for channel in channels)
    replies: list[tuple[str, str, Any]] = []
    deadline_s = time.monotonic() + _REPLY_S
    while len(replies) < expected and time.monotonic() < deadline_s:
        if popped := send("BRPOP", prefix + reply_queue, "1"):
            replies += _decode_reply(popped[1], tickets)
    return replies


def _encode_question(method: str, ticket: str, exchange: str, reply_queue: str) -> str:
    body = {"method": method, "ticket": ticket, "reply_to": {"exchange": "", "routing_key": reply_queue}}
    properties = {
        "body_encoding": "base64",
        "delivery_tag": ticket,
        "delivery_info": {"exchange": exchange, "routing_key": ""},
    }
    message = {
        "body": base64.b64encode(json.dumps(body).encode()).decode(),
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "headers": {},
        "properties": properties,
    }
    return json.dumps(message)


def _decode_reply(text: str, tickets: dict[str, str]) -> list[tuple[str, str, Any]]:
    """Return nothing for the reply to an earlier question, or in an unknown format."""
    try:
        message = json.loads(text)
        method = tickets[message["headers"]["ticket"]]
        body = base64.b64decode(message["body"])
        is_pickle = message["content-type"] == "application/x-python-serialize"
        values = _DataUnpickler(io.BytesIO(body)).load() if is_pickle else json.loads(body)
        return [(method, node, value) for node, value in values.items()]
    except (pickle.UnpicklingError, EOFError, AttributeError, *UNTRUSTED_JSON_FAULTS):
        return []
