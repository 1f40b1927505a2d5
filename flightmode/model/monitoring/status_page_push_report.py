"""The names and the report of the status page for customers."""

from dataclasses import dataclass
from typing import Final

STATUS_PAGE_DUTY: Final = "status-page"
KEY_ID: Final = "status-key-id"
KEY: Final = "status-key"


@dataclass(frozen=True, slots=True)
class StatusPagePush:
    """The last attempt to push the page."""

    wall_s: float
    problem: str = ""
    """Why it failed."""
