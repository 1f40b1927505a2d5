"""Decodes the nodes' answers about drills for the checks of `preflight`."""

from typing import Final

from flightmode.errors import RecordUnreadable
from flightmode.model.drills.drill import HISTORY_PATH, PATH, DrillResultHistory, DrillsAnswer
from flightmode.parts.drills.rules.preflight import DrillFacts
from flightmode.store import codec

DRILL_PATHS: Final = (PATH, HISTORY_PATH)


def decode_drill_facts(now: object, history: object) -> DrillFacts | None:
    """Decode the answers to `DRILL_PATHS`.  None if one is missing, or can't be read."""
    if now is None or history is None:
        return None
    try:
        answer = codec.from_data(DrillsAnswer, now)
        return DrillFacts(answer.drills, codec.from_data(DrillResultHistory, history))
    except RecordUnreadable:
        return None
