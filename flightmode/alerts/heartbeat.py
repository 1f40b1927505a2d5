"""The duty `heartbeat`: pings an outside dead man's switch, which alerts people when the pings stop.

This covers the case in which the cluster can't send an alarm itself.  The ping therefore leaves from
the same node and network as real alerts, and only while that node checks for alerts and can deliver
them: any other ping would prove nothing.  No success is reported while customers are affected by an
outage, or while an alarm would reach nobody.

Source: `hc/api/views.py` of healthchecks/healthchecks, and its "Pinging API".
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import aiohttp
import structlog
from yarl import URL

from flightmode.health.outside_heartbeat_rules import (
    HEARTBEAT_DUTY,
    HURT,
    NOBODY,
    HeartbeatPing,
    reason_to_withhold_ping,
)
from flightmode.model.monitoring.external_service_probes import NodeProofs
from flightmode.model.monitoring.status import Status
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.hooks import AlertSource, drop_planned_trouble
from flightmode.steward.website_probe import FAILURES, describe_request_error
from flightmode.trusted_authorities import load_trusted_authorities

_log = structlog.get_logger("steward.heartbeat")

_CLAIM_LASTS_S: Final = 15.0
_CHECK_EVERY_S: Final = 9.0
"""With this interval, the status is read in every second round of the steward."""
_GRACE_S: Final = 15.0
"""A problem that ends within this time, such as a failover, only delays a ping."""
_RETRY_S: Final = 60.0
"""The longest pause after a ping that reported no success, or did not arrive."""
_TIMEOUT_S: Final = 10.0
_HEALTHCHECKS_HOSTS: Final = ("hc-ping.com", "hchk.io")
_IGNORED_PING_REPLIES: Final = {
    b"OK (not found)": "the service knows no check at this address",
    b"OK (rate limited)": "the service gets too many pings, and ignores this one",
}
"""healthchecks.io sends these with HTTP 200, although it has not counted the ping."""

ReadStatus = Callable[[], Awaitable[Status | None]]
ReadProofs = Callable[[], Awaitable[Sequence[NodeProofs]]]


class AlertSender(Protocol):
    """The part of this node that sends alerts."""

    def is_sending(self) -> bool:
        """Whether this node currently checks for alerts, and can deliver them."""

    async def is_preferred_sender(self) -> bool:
        """Whether this node would send the alerts without etcd."""

    def is_nobody_reachable(self, proofs: Sequence[NodeProofs]) -> bool:
        """Whether an alarm would reach nobody."""


async def _read_no_proofs() -> Sequence[NodeProofs]:
    return ()


def build_heartbeat_duty(
    url: str,
    sender: AlertSender | None,
    every_s: float,
    status: ReadStatus,
    now_s: Callable[[], float],
    sources: Sequence[AlertSource] = (),
    read_proofs: ReadProofs = _read_no_proofs,
) -> Duty:
    """Build the duty.  `sender` is None if there are no people to alert, and then any node may ping."""
    heartbeat = OutsideHeartbeat(url, every_s, status, now_s)

    def can_ping() -> bool:
        return sender is None or sender.is_sending()

    async def work(context: DutyContext) -> None:
        for source in sources:
            await source.remember_plans(context.reports)
        is_nobody_reachable = sender is not None and sender.is_nobody_reachable(await read_proofs())
        outcome = await heartbeat.ping_if_due(sources, context.wall_s, is_nobody_reachable=is_nobody_reachable)
        if outcome is not None:
            problem, withheld = outcome
            await context.reports.publish(HeartbeatPing(context.wall_s, every_s, problem, withheld))

    async def work_without_etcd() -> None:
        if sender is None:
            await heartbeat.ping_if_due()
        elif await sender.is_preferred_sender():
            await heartbeat.ping_if_due(is_nobody_reachable=sender.is_nobody_reachable(()))

    round_s = min(every_s, _CHECK_EVERY_S)
    return Duty(
        HEARTBEAT_DUTY, DutyPlacement.ANYWHERE, round_s, work, _CLAIM_LASTS_S, fit=can_ping, alone=work_without_etcd
    )


class OutsideHeartbeat:
    """Pings the URL of a dead man's switch."""

    def __init__(self, url: str, every_s: float, status: ReadStatus, now_s: Callable[[], float]) -> None:
        self._url = url.strip().rstrip("/")
        self._every_s = every_s
        self._read_status = status
        self._now_s = now_s
        self._last_check_s = -math.inf
        self._next_ping_s = -math.inf
        self._unhealthy_since_s: float | None = None
        """Since when the status has given a reason to withhold the ping."""
        self._last_withheld = ""
        """Why the last due ping reported no success.  Empty if it did."""
        self._supports_fail = False
        """Whether the service has answered as Healthchecks does.  Others may count `/fail` as a success."""

    async def ping_if_due(
        self, sources: Sequence[AlertSource] = (), wall_s: float = 0.0, *, is_nobody_reachable: bool = False
    ) -> tuple[str, str] | None:
        """Ping if a ping is due, and return the `problem` and `withheld` of `HeartbeatPing`.  Otherwise None.

        A disruption that one of `sources` or a major upgrade explains at `wall_s` is not a failure.
        """
        status = await self._read_status()
        if status is not None:
            status = drop_planned_trouble(status, sources, wall_s)
        withheld = reason_to_withhold_ping(status)

        now_s = self._now_s()
        # After a long gap another node has had the duty, and the problem may have ended in between.
        was_interrupted = now_s - self._last_check_s > _RETRY_S
        self._last_check_s = now_s
        if not withheld:
            self._unhealthy_since_s = None
        elif self._unhealthy_since_s is None or was_interrupted:
            self._unhealthy_since_s = now_s

        if is_nobody_reachable:
            # This has already lasted for minutes, so it needs no grace period.
            withheld = NOBODY
        elif self._unhealthy_since_s is not None and now_s - self._unhealthy_since_s < _GRACE_S:
            return None
        # A change is reported at once, without waiting for the next ping.
        if now_s < self._next_ping_s and withheld == self._last_withheld:
            return None

        # For any other reason to withhold the ping, nothing is sent, and the service notices the silence.
        problem = ""
        if not withheld:
            problem = await self._ping(is_failure=False)
        elif withheld in (HURT, NOBODY):
            problem = await self._ping(is_failure=True)

        pause_s = min(self._every_s, _RETRY_S) if problem or withheld else self._every_s
        # Allow for a round that comes a little early, because the one after it would make the ping late.
        self._next_ping_s = now_s + pause_s - 1.0
        self._last_withheld = withheld
        if problem:
            _log.warning("the outside heartbeat does not arrive", why=problem)
        return problem, withheld

    async def _ping(self, *, is_failure: bool) -> str:
        """Send one ping, and return why it did not arrive.  Empty if there was no problem."""
        try:
            url = URL(self._url)
            if url.scheme not in ("http", "https") or len(self._url.split()) != 1:
                return "secrets/heartbeat-url must contain one address that starts with https://"
            if is_failure:
                if not self._supports_fail and url.host not in _HEALTHCHECKS_HOSTS:
                    # A service without `/fail` learns of the failure from the missing pings.
                    return ""
                url = (url / "fail").with_query(url.query)
            timeout = aiohttp.ClientTimeout(total=_TIMEOUT_S)
            tls = load_trusted_authorities()
            async with aiohttp.ClientSession(timeout=timeout) as session, session.get(url, ssl=tls) as reply:
                return await self._check_reply(url, reply)
        except FAILURES as failure:
            return describe_request_error(failure, _TIMEOUT_S)

    async def _check_reply(self, url: URL, reply: aiohttp.ClientResponse) -> str:
        """Return why the service has not counted the ping, if so.  Also learn whether it supports `/fail`."""
        if reply.status >= 300:
            return f"the service answers HTTP {reply.status}"
        is_healthchecks = "Ping-Body-Limit" in reply.headers
        if is_healthchecks:
            self._supports_fail = True
        was_redirected = bool(reply.history) and reply.url.path.rstrip("/") != url.path
        if was_redirected and reply.content_type == "text/html" and not is_healthchecks:
            return "the address leads to a web page, such as a login page"
        body = await reply.content.read(100)
        return _IGNORED_PING_REPLIES.get(body.strip(), "")
