"""The base class of all errors."""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar


class ErrorCase(StrEnum):
    """Tells apart the errors of one code, so that no caller has to read the message."""

    COPY_SILENT = "copy-silent"
    """A forced failover stopped only because a copy does not answer."""
    LOSES_COMMITS = "loses-commits"
    REPLAY_SHORT = "replay-short"
    """PostgreSQL has replayed less than the plan of a forced failover.  No preview can show that."""
    DAMAGED = "damaged"
    """A file is damaged or missing, so waiting or other permissions would not help."""
    NO_WAL = "no-wal"
    OTHER_CLUSTER = "other-cluster"
    NOT_A_TIME = "not-a-time"
    RESTORE = "restore"


@dataclass(frozen=True, slots=True)
class LossPreview:
    """What the refusal of a forced failover has shown to a person.

    The API has `ShownLoss` for it, because it is also part of a request, which pydantic must check.
    """

    end: int
    """The WAL position that the node can reach."""
    silent: tuple[str, ...]

    def covers_end(self, end: int) -> bool:
        """Whether a node that reaches `end` loses no more than was shown."""
        return end >= self.end

    def covers_silence(self, names: set[str]) -> bool:
        """Whether all these copies were shown as silent."""
        return names.issubset(self.silent)


class FlightmodeError(Exception):
    """Base of all errors that Flightmode raises on purpose."""

    code: ClassVar[str] = "FM000"
    exit_status: ClassVar[int] = 70
    retry: ClassVar[bool] = False
    hint: ClassVar[str] = "flightmode logs"

    def __init__(
        self,
        message: str,
        *,
        hint: str | None = None,
        case: str = "",
        preview: LossPreview | None = None,
        changed_nothing: bool = False,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.case = case
        self.preview = preview
        self.changed_nothing = changed_nothing
        """Whether the code that raised it has changed nothing.  `cli/error_output.py` words that; no message does."""
        self.hint_text = self.hint if hint is None else hint

    def __str__(self) -> str:
        return self.with_code(self.message)

    @classmethod
    def with_code(cls, text: str) -> str:
        """Return `CODE: text`, the form in which records store a problem or a warning."""
        return f"{cls.code}: {text}"


def read_code(report: str | None) -> str:
    """Return the code of a problem or a warning that `with_code` has formatted."""
    return (report or "").partition(":")[0]
