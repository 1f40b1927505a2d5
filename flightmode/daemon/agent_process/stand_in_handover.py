"""Hands over between the agent and its stand-in during a restart."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.daemon.agent_process.agent_lock import AgentLock
from flightmode.errors import FlightmodeError, PortTaken
from flightmode.model.cluster.policy import Policy
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.process.systemd_watchdog import notify_systemd
from flightmode.store import keys

_log = structlog.get_logger("daemon.relief")

PART: Final = 1 / 3
"""The largest fraction of a primary's permission that a restart of its agent may use."""
_LOOKS: Final = 4
"""How many rounds lie between one agent's last renewal and the next agent's first."""
_AGAIN_S: Final = 0.5
_POLL_S: Final = 0.01
_ENDS_WITHIN_S: Final = 10.0
"""How long to wait for the previous agent to end."""
_NEEDED_WITHIN_S: Final = 900.0
"""A stand-in that is not needed within this time exits."""

Load = Callable[[], Awaitable[None]]
"""Loads in advance what an agent otherwise loads after its first round."""


async def take_over_as_agent(
    turn: AgentLock, adapters: AgentAdapters, policy: Policy, bind: Callable[[], socket.socket], load: Load
) -> socket.socket:
    """Take the agent lock, and return the API's socket.  Loads first if a stand-in is running.

    Raises PortTaken if another agent of this node, or another program, is in the way.
    """
    if turn.try_acquire():
        return bind()
    if turn.has_stand_in():
        await load()
        await wait_until_safe_to_swap(adapters, policy)
        turn.stop_stand_in()
    try:
        async with asyncio.timeout(_ENDS_WITHIN_S):
            await turn.acquire()
    except TimeoutError:
        raise PortTaken(
            "another agent for this node is already running", hint="systemctl status flightmode-agent"
        ) from None
    return await _bind_when_port_free(bind, _ENDS_WITHIN_S)


async def take_over_as_stand_in(
    turn: AgentLock, adapters: AgentAdapters, policy: Policy, bind: Callable[[], socket.socket], load: Load
) -> socket.socket | None:
    """Wait until the agent ends, and return the API's socket.  None if no stand-in is needed.

    An agent of a version without the lock shows only by its port.
    """
    if not turn.register_stand_in():
        return None
    await load()
    await wait_until_safe_to_swap(adapters, policy)
    notify_systemd("READY=1\nSTATUS=ready to stand in when the agent exits")
    try:
        async with asyncio.timeout(_NEEDED_WITHIN_S):
            await turn.acquire()
            listening = await _bind_when_port_free(bind, _NEEDED_WITHIN_S)
    except TimeoutError, PortTaken:
        return None
    notify_systemd("STATUS=standing in until the next agent has loaded")
    return listening


async def _bind_when_port_free(bind: Callable[[], socket.socket], within_s: float) -> socket.socket:
    """Bind as soon as the port is free.  Raises PortTaken after `within_s`."""
    until_s = asyncio.get_running_loop().time() + within_s
    while True:
        try:
            return bind()
        except PortTaken:
            if asyncio.get_running_loop().time() > until_s:
                raise
        await asyncio.sleep(_POLL_S)


async def wait_until_safe_to_swap(adapters: AgentAdapters, policy: Policy) -> None:
    """Open all connections, and wait until this machine is fast enough for a change of agents."""
    while (why := await _find_swap_blocker(adapters, policy)) is not None:
        _log.warning("restart delayed", why=why)
        notify_systemd(f"STATUS={why}")
        await asyncio.sleep(_AGAIN_S)


async def _find_swap_blocker(adapters: AgentAdapters, policy: Policy) -> str | None:
    """Return why a change of agents could cost the primary its permission now, or None."""
    if adapters.fence is None or adapters.postgres is None:
        return None
    began_s = adapters.clock.now_s()
    try:
        fence = await adapters.fence.status()
        if fence.role is not PostgresRole.PRIMARY or fence.deadline_s is None:
            return None
        await asyncio.gather(
            adapters.store.read(keys.cluster_prefix(adapters.cluster)), adapters.postgres.check_connection()
        )
    except FlightmodeError as failure:
        return f"the agent is delaying its restart: {failure.message}"
    took_s = adapters.clock.now_s() - began_s
    most_s = policy.ttl_s * (1 - policy.margin) * PART / _LOOKS
    if took_s <= most_s:
        return None
    return (
        f"the agent is delaying its restart: this machine takes {took_s:.1f} s to check "
        f"PostgreSQL and etcd, but the primary can spare only {most_s:.1f} s"
    )
