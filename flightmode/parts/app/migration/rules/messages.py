"""Builds and reads the few messages of PostgreSQL's protocol that the guard needs.  Pure.

Source: "Message Formats" in PostgreSQL's manual.
"""

import struct
from dataclasses import dataclass
from typing import Final

# From the client
QUERY: Final = b"Q"
PARSE: Final = b"P"
BIND: Final = b"B"
SYNC: Final = b"S"
TERMINATE: Final = b"X"
ENDS_REQUEST: Final = (QUERY, SYNC, b"F")
"""The server answers each of these with READY."""

# From the server
AUTHENTICATION: Final = b"R"
BACKEND_KEY: Final = b"K"
PARAMETER: Final = b"S"
ROW_DESCRIPTION: Final = b"T"
ROW: Final = b"D"
COMPLETE: Final = b"C"
COPY_IN: Final = b"G"
ERROR: Final = b"E"
READY: Final = b"Z"
ASYNCHRONOUS: Final = (PARAMETER, b"N", b"A")
"""These may come at any time, so they are not part of a response."""

IDLE: Final = b"I"
IN_BLOCK: Final = b"T"
FAILED: Final = b"E"
"""The transaction states in READY."""
CANCEL_CODE: Final = struct.pack("!I", 80877102)
TLS_CODE: Final = struct.pack("!I", 80877103)
GSS_CODE: Final = struct.pack("!I", 80877104)
QUERY_CANCELED: Final = "57014"


@dataclass(frozen=True, slots=True)
class Message:
    """One message.  `kind` is its type byte, which a connection's first message lacks."""

    kind: bytes
    body: bytes = b""

    def encode(self) -> bytes:
        return self.kind + struct.pack("!I", len(self.body) + 4) + self.body

    def read_string(self, index: int = 0) -> str:
        """Return one of the strings with which the body begins."""
        return self.body.split(b"\0", index + 1)[index].decode(errors="replace")

    def read_error_field(self, code: bytes) -> str:
        """Return a field of an error, such as `C` for the SQLSTATE."""
        fields = self.body.split(b"\0")
        return next((field[1:].decode(errors="replace") for field in fields if field.startswith(code)), "")

    def read_only_value(self) -> str:
        """Return the value of a row with one column.  NULL is empty."""
        return self.body[6:].decode(errors="replace")


def build_query(statement: str) -> Message:
    return Message(QUERY, f"{statement}\0".encode())


def build_close(name: str) -> Message:
    """Return the message that closes a prepared statement, if it exists."""
    return Message(b"C", f"S{name}\0".encode())


def build_fatal_error(text: str) -> Message:
    return Message(ERROR, f"SFATAL\0VFATAL\0C{QUERY_CANCELED}\0M{text}\0\0".encode())


def parse_startup(startup: Message) -> dict[bytes, bytes]:
    """Return the parameters of a connection's first message."""
    words = startup.body[4:].split(b"\0")[:-2]
    return dict(zip(words[::2], words[1::2], strict=False))


def build_startup(original: Message, parameters: dict[bytes, bytes]) -> Message:
    """Return a first message with the same version of the protocol, and other parameters."""
    pairs = b"".join(b"%s\0%s\0" % pair for pair in parameters.items())
    return Message(b"", original.body[:4] + pairs + b"\0")
