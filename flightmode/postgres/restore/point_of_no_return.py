"""Keeps a restore or an undo that has changed the data from inviting a second run.

Most errors of PostgreSQL and the cluster mean "try again".  After the change, a script that did so would
discard what clients have written since.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import TracebackType
from typing import Self

from flightmode.errors import FailedAfterRestore, FlightmodeError


@dataclass(slots=True)
class PointOfNoReturn:
    """Surrounds a whole operation.  Once `change` is set, any error leaves the block as FailedAfterRestore."""

    change: str | None = None
    """What has been done to the live data, or may have been.  It begins the error's message."""
    _commit_failure: Exception | None = field(default=None, init=False)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, failure: BaseException | None, trace: TracebackType | None) -> None:
        if self.change is None or not isinstance(failure, Exception):
            return
        first_failure = self._commit_failure or failure
        advice = "Do not repeat the command before you have looked at the data"
        text = f"{self.change}. {advice}. What failed: {_describe(first_failure)}"
        if first_failure is not failure:
            text += f". The clean-up failed too: {_describe(failure)}"
        raise FailedAfterRestore(text) from failure

    @contextmanager
    def watch_transaction(self) -> Iterator[None]:
        """Remember the error of a transaction that has sent its commit, because a clean-up's error may replace it.

        The block must set `change` just before it sends the commit.
        """
        earlier_change = self.change
        try:
            yield
        except Exception as failure:
            if self.change != earlier_change:
                self._commit_failure = failure
            raise


def _describe(failure: Exception) -> str:
    return failure.message if isinstance(failure, FlightmodeError) else f"{type(failure).__name__}: {failure}"
