"""Records a transaction, so that it can be sent again after a rollback.  Pure.

A replay must be invisible to the client.  The client may have acted on what it has read, so each response that it has
received must be the same again.  And nothing of the first try may have been committed.
"""

import hashlib
import re
from dataclasses import dataclass, field
from typing import Final

from flightmode.parts.app.migration.rules import messages
from flightmode.parts.app.migration.rules.messages import Message

LARGEST_BYTES: Final = 16 * 1024 * 1024
_MESSAGE_BYTES: Final = 200
"""The memory that a recorded message takes besides its body."""
_QUOTED: Final = re.compile(r"""'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/|(\$\w*\$).*?\1""", re.DOTALL)
_ENDS_TRANSACTION: Final = re.compile(r"(^|;|\*/)\s*(COMMIT\b|END\s*(TRANSACTION|WORK|AND\b|;|$))", re.IGNORECASE)
_MAY_COMMIT_INSIDE: Final = re.compile(r"\b(CALL|CONCURRENTLY|VACUUM)\b|\bDO\b.*\bCOMMIT\b", re.IGNORECASE | re.DOTALL)
"""Outside a transaction block, these statements commit parts of their work without saying so."""


@dataclass(slots=True)
class Request:
    """A client's messages up to one that the server answers with READY."""

    may_commit: bool
    """Whether it began outside a transaction block, or ends one."""
    messages: list[Message] = field(default_factory=list)
    is_complete: bool = False
    """Whether the client has sent all of it."""
    delivered: int = 0
    """How many messages of the response the client has received."""
    digest: bytes = b""
    """A hash of those messages."""


@dataclass(slots=True)
class Transcript:
    """The requests of one transaction."""

    prepared: dict[str, Message] = field(default_factory=dict)
    """The Parse message of each of the session's statements, by name.  The next transaction shares it."""
    prepared_before: dict[str, Message | None] = field(default_factory=dict)
    """The same at the transaction's start, for the names that it uses.  None: the transaction prepares it itself."""
    requests: list[Request] = field(default_factory=list)
    is_repeatable: bool = True
    has_changed_rows: bool = False
    size_bytes: int = 0

    def begin_request(self, *, is_in_block: bool) -> Request:
        """Add an empty request, and return it."""
        request = Request(may_commit=not is_in_block)
        if not self.is_repeatable:
            self.requests.clear()
        self.requests.append(request)
        return request

    def find_statement(self, message: Message) -> str:
        """Return the SQL that a client's message is about to run, if any."""
        if message.kind == messages.BIND and (parse := self.prepared.get(message.read_string(1))):
            return parse.read_string(1)
        return message.read_string() if message.kind == messages.QUERY else ""

    def add_message(self, message: Message) -> None:
        """Add what the client has sent to the last request."""
        request = self.requests[-1]
        statement = self.find_statement(message)
        if message.kind in (messages.PARSE, messages.BIND):
            name = message.read_string(message.kind == messages.BIND)
            self.prepared_before.setdefault(name, None if message.kind == messages.PARSE else self.prepared.get(name))
            if message.kind == messages.PARSE:
                self.prepared[name] = message
        self.size_bytes += _MESSAGE_BYTES + len(message.body)
        if self.size_bytes > LARGEST_BYTES or (request.may_commit and _MAY_COMMIT_INSIDE.search(statement)):
            self.is_repeatable = False
        request.may_commit |= ends_transaction(statement)
        request.is_complete |= message.kind in messages.ENDS_REQUEST
        if self.is_repeatable:
            request.messages.append(message)

    def note_response(self, message: Message) -> None:
        """Note what the server has sent."""
        tag = message.read_string() if message.kind == messages.COMPLETE else ""
        self.has_changed_rows |= tag.startswith(("INSERT", "UPDATE", "DELETE", "MERGE"))
        if tag.startswith(("COMMIT", "PREPARE TRANSACTION")) or message.kind == messages.COPY_IN:
            self.is_repeatable = False

    def note_delivery(self, message: Message) -> None:
        """Note what the client has received for its last request."""
        if message.kind in messages.ASYNCHRONOUS:
            return
        request = self.requests[-1]
        request.delivered += 1
        request.digest = extend_digest(request.digest, message)
        # A replay could commit before these results are compared.
        is_result = message.kind in (messages.ROW, messages.COMPLETE) and message.body != b"BEGIN\0"
        if request.may_commit and is_result and not request.is_complete:
            self.is_repeatable = False

    def list_restoring_messages(self) -> list[Message]:
        """Return the messages that restore the session's prepared statements, which a rollback does not do."""
        closes = [messages.build_close(name) for name in self.prepared_before]
        return [*closes, *filter(None, self.prepared_before.values()), Message(messages.SYNC)]


def ends_transaction(statement: str) -> bool:
    """Whether this text may commit a transaction block."""
    return _ENDS_TRANSACTION.search(_QUOTED.sub(" ", statement)) is not None


def extend_digest(digest: bytes, message: Message) -> bytes:
    """Add a message of a response.  A row description has the OIDs of new tables, which differ in each try."""
    body = b"" if message.kind == messages.ROW_DESCRIPTION else message.body
    return hashlib.sha256(digest + message.kind + body).digest()
