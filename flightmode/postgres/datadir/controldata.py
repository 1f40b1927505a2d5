"""Parses the output of pg_controldata.  Pure."""

from flightmode.errors import DataUnreadable
from flightmode.errors.base import ErrorCase
from flightmode.model.postgres.postgres_state import DataDirectory
from flightmode.model.wal.lsn import Lsn


def parse(text: str, *, pg_major: int, standby_signal: bool, unfinished: str | None) -> DataDirectory:
    """Parse output in the C locale.  Raises DataUnreadable.

    `position` is the *start* of the latest checkpoint record,
    or the minimum recovery point if that is later.
    """
    found = parse_fields(text)
    # The program only warns of a file of NUL bytes, and prints zeros.
    if found.get("Database system identifier") == "0":
        raise DataUnreadable("global/pg_control is damaged", case=ErrorCase.DAMAGED)
    try:
        checkpoint = Lsn.parse(found["Latest checkpoint location"])
        recovered = Lsn.parse(found["Minimum recovery ending location"])
        timeline = int(found["Latest checkpoint's TimeLineID"])
        if recovered > checkpoint:
            timeline = int(found["Min recovery ending loc's timeline"])
        return DataDirectory(
            system_identifier=found["Database system identifier"],
            pg_major=pg_major,
            timeline=timeline,
            control_state=found["Database cluster state"],
            position=max(checkpoint, recovered),
            standby_signal=standby_signal,
            unfinished=unfinished,
        )
    except (KeyError, ValueError) as missing:
        raise DataUnreadable(f"pg_controldata does not report {missing}") from None


def parse_fields(text: str) -> dict[str, str]:
    """Return the output's values by field name."""
    lines = (line.partition(":") for line in text.splitlines())
    return {name.strip(): value.strip() for name, colon, value in lines if colon}
