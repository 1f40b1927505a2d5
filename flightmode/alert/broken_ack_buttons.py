"""Tracks the addresses whose button can't acknowledge an alarm.  Pure."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from flightmode.alert.signal import AlertLevel, AlertSignal
from flightmode.errors import ButtonBroken


@dataclass(frozen=True, slots=True)
class BrokenButton:
    """A service takes a person's alarms, but refuses to take or to report the answers."""

    person: str
    address: int
    """The index of the person's address."""
    why: str
    mark: str = ""
    """The fingerprint of the person's addresses.  The fault says nothing about new ones."""


def broken_button_signals(broken: Iterable[BrokenButton], names: Mapping[str, str]) -> Iterator[AlertSignal]:
    """Yield a warning for each person with such a button.  `names` has the display names."""
    for person, why in {each.person: each.why for each in broken}.items():
        if person in names:
            yield AlertSignal(
                ButtonBroken.code,
                person,
                AlertLevel.WARNING,
                f"{names[person]}'s button can't acknowledge alarms.",
                f"{why}.",
                f"flightmode explain {ButtonBroken.code}",
            )
