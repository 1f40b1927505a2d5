"""Checks periodically, at low priority, that etcd's leader is in a good place."""

import asyncio
from collections.abc import Callable

import structlog

from flightmode.agent.clock import Clock
from flightmode.decide.etcd_leader_placement import better_etcd_leader
from flightmode.errors import StoreError
from flightmode.model.cluster.view import View
from flightmode.store.port import StoreLeaderPlacement

_log = structlog.get_logger("agent.placing")

LOOK_S = 3.0
# Minimum time between two moves: a flapping etcd leader is worse than a badly placed one.
_NOT_AGAIN_S = 15.0


async def keep_etcd_leader_placed(
    placing: StoreLeaderPlacement, clock: Clock, last_view: Callable[[], View | None]
) -> None:
    """Keep etcd's leader in a good place, until cancelled.  Only the cluster's leader acts.

    This runs as a background task, so renewals never wait for it.
    """
    moved_s = -_NOT_AGAIN_S
    while True:
        await asyncio.sleep(LOOK_S)
        view = last_view()
        state = None if view is None else view.store.state
        if view is None or state is None or state.leader != view.me.name:
            continue
        if clock.now_s() - moved_s < _NOT_AGAIN_S:
            continue
        try:
            target = better_etcd_leader(view, await placing.find_leader())
            if target is None:
                continue
            moved_s = clock.now_s()
            await placing.move_leader(target)
            _log.info("moved etcd's leader", node=target)
        except StoreError as failure:
            _log.info("could not check or move etcd's leader", why=str(failure))
