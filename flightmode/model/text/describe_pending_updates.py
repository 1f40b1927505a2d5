"""The words for what a machine's package updates have left to do."""

from collections.abc import Sequence
from typing import Final

from flightmode.model.text.plural import format_count

REMEDY: Final = "flightmode upgrade --system"


def describe_pending_update(node: str, reboot: str, stale: Sequence[str], updates: int) -> str:
    """Describe the first thing that `REMEDY` would do on this node.  Empty if there is nothing."""
    if reboot:
        return f"{node} needs a reboot: {reboot}"
    if stale:
        names = (each.removeprefix("flightmode-").removesuffix(".service") for each in stale)
        programs = ", ".join("PostgreSQL" if each == "fence" else each for each in names)
        return f"{node} needs a restart after an update: {programs}"
    return f"{node} is missing {format_count(updates, 'security update')}" if updates else ""
