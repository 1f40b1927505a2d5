"""The lines of `preflight` about the second storage of the backups.  Pure."""

from collections.abc import Iterator
from typing import Final

from flightmode.health.preflight import REHEARSED_S, RESTORABLE_S, FlightCheck
from flightmode.model.format_duration import humanize_duration
from flightmode.model.second_storage import BackupsAnswer

_LIST: Final = "flightmode backup list"
_REHEARSE: Final = "flightmode backup rehearse"
_LATER_S: Final = 60.0
"""The second storage ends its segments a little later than the first, if that one hangs."""


def check_second_storage(backups: BackupsAnswer | None, wall_s: float, *, is_configured: bool) -> Iterator[FlightCheck]:
    """Yield its age and its last rehearsal."""
    second = None if backups is None else backups.get("second")
    if second is None:
        if is_configured:
            yield FlightCheck("backup", False, "no steward has reported on the second storage", "flightmode provision")
        return
    why = "" if second["problem"] is None else f": {second['problem']}"
    if second["newest_wall_s"] is None or (second["complete_wall_s"] is None and not why):
        is_copying = not why and wall_s - second["heard_wall_s"] <= RESTORABLE_S
        text = "the second storage is still getting the history" if is_copying else "the second storage has no backup"
        yield FlightCheck("backup", False, text + why, "" if is_copying else _LIST, pending=is_copying)
        return
    age_s = max(wall_s - second["newest_wall_s"], 0.0)
    go = age_s <= RESTORABLE_S + _LATER_S and not why
    text = f"the second storage's latest restorable point is {humanize_duration(age_s)} old{why}"
    yield FlightCheck("backup", go, text, "" if go else _LIST)
    if second.get("rehearsed_wall_s") is None:
        yield FlightCheck("rehearsal", False, "no restore from the second storage has been rehearsed yet", _REHEARSE)
        return
    age_s, problem = wall_s - second["rehearsed_wall_s"], second["rehearsal_problem"]
    go, ago = problem is None and age_s <= REHEARSED_S, humanize_duration(age_s)
    text = f"the last rehearsed restore from the second storage was {ago} ago"
    text = text if problem is None else f"a test restore from the second storage failed {ago} ago: {problem}"
    yield FlightCheck("rehearsal", go, text, "" if go else _REHEARSE)
