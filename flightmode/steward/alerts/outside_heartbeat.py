"""The duty `heartbeat`: a sign of life to a service outside, which alerts people when it stops.

It leaves the same node by the same network as real alerts do, and only while that node looks for
alerts and can deliver them: a sign of life of anything else would prove nothing.
"""

from typing import Final, Protocol

from flightmode.notify.web import Web
from flightmode.steward.duty import Duty, DutyContext, Where

NAME: Final = "heartbeat"
_LASTS_S: Final = 15.0


class Speaker(Protocol):
    """Who sends the alerts of this node: `evaluate.Alerting`."""

    def is_sending(self) -> bool:
        """Whether it is this node that looks for alerts now, and its messages leave it."""

    async def is_first(self) -> bool:
        """Whether it would be this node without etcd."""


def duty_of(url: str, speaker: Speaker | None, every_s: float) -> Duty:
    """`speaker`: None: there is nobody to alert, so any node will do."""
    beat = Heartbeat(url, speaker)
    fit = (lambda: True) if speaker is None else speaker.is_sending
    return Duty(NAME, Where.ANYWHERE, every_s, beat.work, _LASTS_S, fit=fit, alone=beat.alone)


class Heartbeat:
    """One address of a dead-man's switch."""

    def __init__(self, url: str, speaker: Speaker | None) -> None:
        self._web, self._speaker = Web("the heartbeat's address", url), speaker

    async def work(self, _: DutyContext) -> None:
        """Raises NotDelivered."""
        async with self._web:
            await self._web.ask("GET", "")

    async def alone(self) -> None:
        """Without etcd: whoever would speak then."""
        if self._speaker is None or await self._speaker.is_first():
            async with self._web:
                await self._web.ask("GET", "")
