"""When a process that has loaded everything becomes this node's agent; see `turn`."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from flightmode.agent.ports import Hands
from flightmode.daemon.agent_lock import Turn
from flightmode.errors import FlightmodeError, PortTaken
from flightmode.model.policy import Policy
from flightmode.model.server import Role
from flightmode.proxy.takeover import tell_systemd
from flightmode.store import keys

_log = structlog.get_logger("daemon.relief")

PART: Final = 1 / 3
"""Of a primary's permission: the most that a restart of its agent may take."""
_LOOKS: Final = 4
"""How many follow each other between the last renewal of one agent and the first of the next."""
_AGAIN_S: Final = 0.5
_POLL_S: Final = 0.01
_ENDS_WITHIN_S: Final = 10.0
"""The agent before this one, which was told to end."""
_NEEDED_WITHIN_S: Final = 900.0
"""A stand-in that nobody needed leaves by itself."""

Load = Callable[[], Awaitable[None]]
"""Makes ready what an agent that nobody waits for loads after its first look."""


async def agents_turn(
    turn: Turn, hands: Hands, policy: Policy, bind: Callable[[], socket.socket], load: Load
) -> socket.socket:
    """Begin at once, or in the place of the stand-in when all is loaded.  The API's socket.

    Raises PortTaken: another agent of this node, or another program, is here.
    """
    if turn.take():
        return bind()
    if turn.has_stand_in():
        await load()
        await until_quick(hands, policy)
        turn.dismiss()
    try:
        async with asyncio.timeout(_ENDS_WITHIN_S):
            await turn.wait()
    except TimeoutError:
        raise PortTaken(
            "another agent for this node is already running",
            hint="systemctl status flightmode-agent",
        ) from None
    return await _bound(bind, _ENDS_WITHIN_S)


async def stand_ins_turn(
    turn: Turn, hands: Hands, policy: Policy, bind: Callable[[], socket.socket], load: Load
) -> socket.socket | None:
    """Begin when the agent ends.  The API's socket; None: it did not, and nobody is needed.

    Agents of versions that know no turn have only the port.
    """
    if not turn.stand_in():
        return None
    await load()
    await until_quick(hands, policy)
    tell_systemd("READY=1\nSTATUS=ready to stand in when the agent exits")
    try:
        async with asyncio.timeout(_NEEDED_WITHIN_S):
            await turn.wait()
            listening = await _bound(bind, _NEEDED_WITHIN_S)
    except (TimeoutError, PortTaken):
        return None
    tell_systemd("STATUS=standing in until the next agent has loaded")
    return listening


async def _bound(bind: Callable[[], socket.socket], within_s: float) -> socket.socket:
    """As soon as the port is free.  Raises PortTaken."""
    until_s = asyncio.get_running_loop().time() + within_s
    while True:
        try:
            return bind()
        except PortTaken:
            if asyncio.get_running_loop().time() > until_s:
                raise
        await asyncio.sleep(_POLL_S)


async def until_quick(hands: Hands, policy: Policy) -> None:
    """Connect everything, and wait until this machine has time for a change of agents."""
    while (why := await _in_the_way(hands, policy)) is not None:
        _log.warning("restart delayed", why=why)
        tell_systemd(f"STATUS={why}")
        await asyncio.sleep(_AGAIN_S)


async def _in_the_way(hands: Hands, policy: Policy) -> str | None:
    """Why a primary here could lose its permission meanwhile; None: it could not."""
    if hands.fence is None or hands.postgres is None:
        return None
    began_s = hands.clock.now_s()
    try:
        fence = await hands.fence.status()
        if fence.role is not Role.PRIMARY or fence.deadline_s is None:
            return None
        await asyncio.gather(hands.store.read(keys.prefix(hands.cluster)), hands.postgres.greet())
    except FlightmodeError as failure:
        return f"the agent is delaying its restart: {failure.message}"
    took_s = hands.clock.now_s() - began_s
    most_s = policy.ttl_s * (1 - policy.margin) * PART / _LOOKS
    if took_s <= most_s:
        return None
    return (
        f"the agent is delaying its restart: this machine takes {took_s:.1f} s to check "
        f"PostgreSQL and etcd, but the primary can spare only {most_s:.1f} s"
    )
