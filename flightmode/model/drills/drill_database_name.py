"""Where the writers of a drill put their rows."""

from typing import Final

DATABASE: Final = "flightmode_drills"
"""It is a database of its own, so that no publication, trigger or dump of a user sees the rows."""
TABLE_DUTY: Final = "drill-table"
"""The leader's duty that creates it."""
