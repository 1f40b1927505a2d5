"""Stretches the short intervals and time limits of a release, for a cluster with an emulated machine.

Emulated services need many times the CPU time.  At the usual pace, etcd and the agent alone fill the
processor, and `[timing]` sets few of their intervals.  SSH keeps its pace, because ufw counts real seconds.
"""

import re

_UNCHANGED = ("flightmode/remote/", "flightmode/config/", "flightmode/provision/release/")
_SECONDS = re.compile(
    rb"(^(?!SLOW_)[A-Z_]+_S(?:: Final)? = "  # `SLOW_` names a bound of the Rust proxy's histograms.
    rb"|\bwake_s=|\b(?:deadline|silence)_s(?:: float = |=min\()|^TimeoutStopSec=)"
    rb"(\d\d?(?:\.\d+)?)(?=[,)]|$)",
    re.MULTILINE,
)
_ETCD_MS = re.compile(rb'("(?:heartbeat-interval|election-timeout)": "\d+)')
_UNIT_STARTS = re.compile(rb"(TimeoutStartSec=\d+)")
_HAPROXY_CHECKS = re.compile(rb"((?:inter|timeout check) \d+)(?=m?s)")


def stretch_times(path: str, content: bytes) -> bytes:
    """Return a file of the release, with its times up to ten times as long."""
    if not path.endswith(".py"):
        return content
    for pattern in (_ETCD_MS, _UNIT_STARTS, _HAPROXY_CHECKS):
        content = pattern.sub(rb"\g<1>0", content)
    return content if path.startswith(_UNCHANGED) else _SECONDS.sub(_stretch_seconds, content)


def _stretch_seconds(found: re.Match[bytes]) -> bytes:
    """Longer times grow less, so that the story ends."""
    seconds = float(found[2]) if b"." in found[2] else int(found[2])
    return found[1] + str(round(min(10 * seconds, 2 * seconds + 20), 4)).encode()
