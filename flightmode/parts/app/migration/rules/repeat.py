"""Keeps the repeat of an interrupted migration from committing anything a second time.  Pure.

A tool resumes at the first migration that its history table lacks.  The interrupted run may have committed a part of
that one, unless all of it commits together with its history row.  The machine that knows may be lost, so these rules
use only what the repeat sends:

1. Its sessions are read-only, except in a transaction block.
2. A block that has written may not commit.
3. Rules 1 and 2 end when a block writes a history row.  The interrupted run can't have got that far.
"""

import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from flightmode.parts.app.migration.rules import messages
from flightmode.parts.app.migration.rules.transcript import ends_transaction

READ_ONLY: Final = "default_transaction_read_only"
READ_ONLY_ERROR: Final = "25006"
MAKE_READ_ONLY: Final = f"SET {READ_ONLY} = on"
END_READ_ONLY: Final = f"RESET {READ_ONLY}"
ALLOW_WRITES: Final = "SET TRANSACTION READ WRITE"
HAS_WRITTEN: Final = "SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL"
_WRITES_HISTORY: Final = re.compile(
    r'\s*(INSERT INTO "django_migrations" |(INSERT INTO|UPDATE|DELETE FROM) (\S+\.)?"?alembic_version)'
)
_ONLY_BEGINS: Final = re.compile(r"\s*(BEGIN|START\s+TRANSACTION)\b[^;]*;?\s*", re.IGNORECASE)
_ONLY_COMMITS: Final = re.compile(r"\s*(COMMIT|END)\b[^;]*;?\s*", re.IGNORECASE)


class Permission(Enum):
    """Whether a statement may be sent."""

    YES = auto()
    UNLESS_WRITTEN = auto()
    """Only if `HAS_WRITTEN` returns false."""
    NO = auto()


@dataclass(slots=True)
class RepeatRestriction:
    """The state of these rules in one session."""

    is_active: bool
    is_read_only: bool = False
    """The server's last report of `READ_ONLY`, which the tool may reset."""
    _has_made_read_only: bool = False

    def judge_statement(self, statement: str, status: bytes, *, begins_request: bool) -> Permission:
        """Judge what the tool is about to run.  `status` is the transaction's state before that request."""
        if not self.is_active:
            return Permission.YES
        if status == messages.IN_BLOCK and _WRITES_HISTORY.match(statement):
            self.is_active = False
        if not self.is_active or not ends_transaction(statement):
            return Permission.YES
        if not (begins_request and _ONLY_COMMITS.fullmatch(statement)):
            return Permission.NO
        return Permission.UNLESS_WRITTEN if status == messages.IN_BLOCK else Permission.YES

    def choose_setting(self, last_statement: str, status: bytes) -> str:
        """Return what the guard must run before the tool's next request, if anything."""
        if status == messages.IN_BLOCK:
            is_restricted = self._has_made_read_only and self.is_read_only
            return ALLOW_WRITES if is_restricted and _ONLY_BEGINS.fullmatch(last_statement) else ""
        if status != messages.IDLE:
            return ""
        if self.is_active:
            self._has_made_read_only = True
            return "" if self.is_read_only else MAKE_READ_ONLY
        must_reset = self._has_made_read_only
        self._has_made_read_only = False
        return END_READ_ONLY if must_reset else ""
