"""Remembers what the running command has changed, so that its error can't say that nothing was.

The code that changes something calls `note_change`, and `cli/error_output.py` reads the list.
"""

from typing import Final

_places_by_change: Final[dict[str, set[str]]] = {}


def note_change(change: str, place: str) -> None:
    """Remember a finished change, named like a step ("reboot"), and the machine or directory that got it."""
    _places_by_change.setdefault(change, set()).add(place)


def forget_changes() -> None:
    """Begin a new command."""
    _places_by_change.clear()


def forget_changes_in(directory: str) -> None:
    """Forget the changes in a temporary directory, such as the copy on which a preview works."""
    for change, places in list(_places_by_change.items()):
        places -= {place for place in places if f"{place}/".startswith(f"{directory}/")}
        if not places:
            del _places_by_change[change]


def list_changes() -> list[str]:
    """Return a line for each change so far, with its places."""
    return [f"{', '.join(sorted(places))}: {change}" for change, places in _places_by_change.items()]
