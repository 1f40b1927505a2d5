"""Keeps drills away while a command changes the cluster.

Between two machines of a `config apply` the cluster looks healthy.  So the command says that it
runs.  Its hold is in the record of the drills, and the swap into a fault fails if one has come.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.model.drills.drill import DrillHold, DrillHoldRequest, DrillRefusal, DrillsRecord
from flightmode.model.text.format_duration import humanize_duration

HOLD_S: Final = 300.0
"""A hold ends after this time unless it is renewed, because its command may have been killed."""
_MOST_ENDED: Final = 10


def apply_hold(drills: DrillsRecord, asked: DrillHoldRequest, wall_s: float) -> DrillsRecord:
    """Begin, renew or end a hold.  An ended one is kept, so that a late renewal changes nothing."""
    holds = [each for each in drills.holds if each.until_wall_s > wall_s]
    if any(each.id == asked.id and each.has_ended for each in holds):
        return drills
    holds = [each for each in holds if each.id != asked.id]
    holds.append(DrillHold(asked.id, asked.command, wall_s + HOLD_S, asked.has_ended))
    dropped = [each for each in holds if each.has_ended][:-_MOST_ENDED]
    return replace(drills, holds=tuple(each for each in holds if each not in dropped))


def explain_holds(drills: DrillsRecord, wall_s: float) -> Iterator[DrillRefusal]:
    """Yield a reason against a drill for each command that runs."""
    for each in drills.holds:
        if not each.has_ended and each.until_wall_s > wall_s:
            left = humanize_duration(each.until_wall_s - wall_s)
            yield DrillRefusal(
                f"`flightmode {each.command}` is running. If it was killed, wait {left}", "flightmode drill"
            )
