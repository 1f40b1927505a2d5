"""Decides when a web server that has stopped answering is restarted.

Any answer counts, also an error: a restart cures a deadlock, but no bug.  While the database is in
trouble the application may only be waiting for it, so that time does not count.
"""

from dataclasses import dataclass
from typing import Final

from flightmode.model.traffic.proxy_traffic import SLOW_S, IdleProbeResult, ProxySample

SILENT_S: Final = 60.0
RESTART_INTERVAL_S: Final = 600.0
"""The least time between two restarts of the same web server or worker."""
RESTART_REPORTED_S: Final = 900.0
"""How long a restart is reported.  It exceeds the interval, so that a series of restarts is one warning."""
_LEAST_PROBES: Final = 2
"""One failed probe is no evidence, because the whole machine may have been suspended during it."""


@dataclass(frozen=True, slots=True)
class WebProbe:
    """One request to the web server."""

    began_s: float
    process: int | None
    """The server's oldest process.  None if it does not run: systemd restarts it then, unless a person stopped it."""
    is_answered: bool
    is_database_healthy: bool
    """Whether it has been so since the previous probe."""


@dataclass(frozen=True, slots=True)
class WebSilence:
    """The probes in a row that one process has left unanswered beside a healthy database."""

    process: int
    since_s: float
    probes: int = 1


def is_database_serving(sample: ProxySample, probed: IdleProbeResult) -> bool:
    """Whether no client of this proxy is refused by the primary, or kept waiting."""
    queues = (pool.queue for pool in sample.pools)
    is_slow = any(queue.paused or max(queue.oldest_wait_s, queue.oldest_statement_s) >= SLOW_S for queue in queues)
    return not probed.why and not is_slow


def extend_silence(before: WebSilence | None, probe: WebProbe) -> WebSilence | None:
    """Return the silence after one more probe."""
    if probe.process is None or probe.is_answered or not probe.is_database_healthy:
        return None
    if before is None or before.process != probe.process:
        return WebSilence(probe.process, probe.began_s)
    return WebSilence(before.process, before.since_s, before.probes + 1)


def is_restart_due(silence: WebSilence | None, now_s: float, start_s: float, restarted_s: float | None) -> bool:
    """Whether to restart the server now.  `start_s` is the time that it may take to start."""
    if silence is None or silence.probes < _LEAST_PROBES:
        return False
    is_allowed = restarted_s is None or now_s - restarted_s >= RESTART_INTERVAL_S
    return is_allowed and now_s - silence.since_s >= max(SILENT_S, start_s)
