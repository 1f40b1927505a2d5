"""Turns the things that run out into signals."""

from collections.abc import Iterator, Sequence
from typing import Final

from flightmode.alert.signal import ATTENTION, AlertLevel, AlertSignal
from flightmode.health.resource_shortages import CODES, UNKNOWN, Shortage
from flightmode.model.resource_limits import LimitKind

_LATER: Final = "Your customers will be affected if nobody acts."
_GONE: Final = "Something has run out. Your customers may get errors now."
_AFTER_S: Final = {UNKNOWN: 1800.0, CODES[LimitKind.SLOT]: 300.0, CODES[LimitKind.TEMPORARY]: 300.0}
"""These often end by themselves, so a warning waits."""
STOP_WRITES: Final = frozenset((CODES[LimitKind.XIDS], CODES[LimitKind.MULTIXACTS]))
"""At their end the primary refuses writes, and that outage has its own alarm."""
_OUTAGE_FIRST_S: Final = 30.0
"""The outage's alarm rings within this time, and lists the IDs as its cause."""


def limit_signals(found: Sequence[Shortage]) -> Iterator[AlertSignal]:
    """Yield one signal for each code and node, so that twenty sequences are one alert."""
    for code, node in dict.fromkeys((each.code, each.node) for each in found):
        same = [each for each in found if (each.code, each.node) == (code, node)]
        alarm = any(each.alarm for each in same)
        customers = _GONE if any(each.gone for each in same) else _LATER
        alarm_s = _OUTAGE_FIRST_S if code in STOP_WRITES else 0.0
        yield AlertSignal(
            code,
            node,
            AlertLevel.ALARM if alarm else AlertLevel.WARNING,
            ATTENTION if code == UNKNOWN else customers,
            " ".join(each.text for each in same),
            same[0].remedy,
            after_s=alarm_s if alarm else _AFTER_S.get(code, 0.0),
        )
