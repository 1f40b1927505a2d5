"""The duty `heartbeat`: pings an outside service, which alerts people when the pings stop.

The ping leaves from the same node and network as real alerts, and only while that node watches for
alerts and can deliver them.  Any other ping would prove nothing.
"""

from typing import Final, Protocol

from flightmode.notify.web import Web
from flightmode.steward.duty import Duty, DutyContext, Where

NAME: Final = "heartbeat"
_LASTS_S: Final = 15.0


class Speaker(Protocol):
    """The part of this node that sends alerts."""

    def is_sending(self) -> bool:
        """Whether this node currently watches for alerts, and can deliver them."""

    async def is_first(self) -> bool:
        """Whether this node would send the alerts without etcd."""


def duty_of(url: str, speaker: Speaker | None, every_s: float) -> Duty:
    """Build the duty.  With `speaker` None there is nobody to alert, so any node may ping."""
    beat = Heartbeat(url, speaker)
    fit = (lambda: True) if speaker is None else speaker.is_sending
    return Duty(NAME, Where.ANYWHERE, every_s, beat.work, _LASTS_S, fit=fit, alone=beat.alone)


class Heartbeat:
    """Pings the URL of a dead man's switch."""

    def __init__(self, url: str, speaker: Speaker | None) -> None:
        self._web, self._speaker = Web("the heartbeat's address", url), speaker

    async def work(self, _: DutyContext) -> None:
        """Send one ping.  Raises NotDelivered."""
        async with self._web:
            await self._web.ask("GET", "")

    async def alone(self) -> None:
        """Ping without etcd, if this node would send the alerts."""
        if self._speaker is None or await self._speaker.is_first():
            async with self._web:
                await self._web.ask("GET", "")
