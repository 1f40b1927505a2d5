"""The setup that `test_host_loss.py` shares with other tests."""

from dataclasses import replace

from flightmode.model.cluster.heartbeat import HeartbeatTimes, ReceivedHeartbeats
from flightmode.model.cluster.view import View
from tests.unit.decide.views import (
    ABSENT,
    ALL_WELL,
    HERE,
    NOW_S,
    RECEIVER,
    STANDBY,
    WIT,
    follower,
    member,
    memory,
    seen,
    store,
)

LONG_AGO_S = NOW_S - 60
GONE_S = NOW_S - 1.6
SILENT = HeartbeatTimes("ams", GONE_S, GONE_S, GONE_S)
LISTENING = ReceivedHeartbeats(LONG_AGO_S, LONG_AGO_S, (SILENT,))
WITNESS_SAYS = (*ALL_WELL[:2], seen(member(WIT, ABSENT, suspects=3)))
QUIET = store(state_changed_s=GONE_S, members=WITNESS_SAYS)
QUIET_STANDBY = replace(STANDBY, receiver=replace(RECEIVER, heard_ago_s=1.6))
HEARD_WAL = memory(watched=(), wal_heard_s=GONE_S, wal_seen=HERE)


def lost(**changes: object) -> View:
    """Return fra's view after it and wit have had no sign of life from ams for 1.6 s."""
    base = {
        "store": QUIET,
        "server": QUIET_STANDBY,
        "listening": LISTENING,
        "memory": HEARD_WAL,
    }
    return follower(**{**base, **changes})
