"""Faults of processes: killed, or stopped so that they look alive and do nothing."""

import asyncio
import os
import signal

import psutil

from chaos.nemeses.nemesis import ANY, DATABASE, PRIMARY, STANDBY, Nemesis, Scene, nothing
from flightmode.demo.cluster.host_names import APP
from flightmode.demo.lab.kill_processes import process_start_ticks, send_signal

OURS = ("agent", "fence", "etcd")
# How long systemd would wait for an agent, or less.
_ENDS_S = 10.0
# Fractions of one core, with which an agent renews in time sometimes, hardly ever, or mostly.
_THROTTLED_CORES = (0.02, 0.05, 0.1, 0.2)
SERVERS = ("walreceiver", "walsender", "checkpointer", "walwriter", "startup")


def _pids(scene: Scene, what: str) -> list[int]:
    """The processes called so on the host; none when there is none now."""
    if what == "proxy":
        return [scene.cluster.find_process(APP, what).pid]
    if what in OURS:
        process = scene.cluster.find_process(scene.node, what)
        return [process.pid] if process.returncode is None else []
    postmaster = scene.cluster.find_postmaster_pid(scene.node)
    if postmaster is None or what == "postmaster":
        return [] if postmaster is None else [postmaster]
    return [pid for pid, title in _children(postmaster) if what in title.split()]


def _children(postmaster: int) -> list[tuple[int, str]]:
    """The server's own processes with their titles: `postgres: NAME: walsender …`."""
    found = []
    try:
        for child in psutil.Process(postmaster).children():
            found.append((child.pid, " ".join(child.cmdline())))
    except psutil.NoSuchProcess:
        # It is exiting right now, so its remaining children need no signal.
        return []
    return found


def _kill(what: str, roles: tuple[str, ...], live: tuple[str, ...]) -> Nemesis:
    async def begin(scene: Scene) -> str:
        pids = _pids(scene, what)
        for pid in pids:
            send_signal(pid, signal.SIGKILL)
        return "" if pids else "there was none"

    return Nemesis(f"kill-{what}", roles, begin, nothing, live)


def _stop(what: str, roles: tuple[str, ...], live: tuple[str, ...]) -> Nemesis:
    async def begin(scene: Scene) -> str:
        pids = _pids(scene, what)
        scene.memory["stopped"] = {pid: process_start_ticks(pid) for pid in pids}
        for pid in pids:
            send_signal(pid, signal.SIGSTOP)
        return "" if pids else "there was none"

    async def heal(scene: Scene) -> None:
        # Skip a pid that another process has reused.
        for pid, ticks in scene.memory.pop("stopped", {}).items():
            if ticks is not None and process_start_ticks(pid) == ticks:
                send_signal(pid, signal.SIGCONT)

    return Nemesis(f"stop-{what}", roles, begin, heal, live)


async def _throttle_agent(scene: Scene) -> str:
    """Throttle the agent, as on an overloaded machine: it acts late, but it does act."""
    pids = _pids(scene, "agent")
    cores = scene.dice.choice(_THROTTLED_CORES)
    for pid in pids:
        scene.lab.throttle(scene.node, pid, cores)
    return f"{cores:.0%} of a core" if pids else "there was none"


async def _free_agent(scene: Scene) -> None:
    scene.lab.heal_throttle(scene.node)


async def _terminate_agent(scene: Scene) -> str:
    """Stop the agent and start it again at once, as an upgrade does."""
    process = scene.cluster.find_process(scene.node, "agent")
    if process.returncode is None:
        os.kill(process.pid, signal.SIGTERM)
        try:
            async with asyncio.timeout(_ENDS_S):
                await process.wait()
        except TimeoutError:
            # A stopped process handles no signal.
            send_signal(process.pid, signal.SIGKILL)
            await process.wait()
        await scene.cluster.start_agent(scene.node)
    return ""


NEMESES = (
    _kill("postmaster", DATABASE, DATABASE),
    _kill("agent", ANY, ANY),
    _kill("fence", DATABASE, DATABASE),
    _kill("etcd", ANY, ANY),
    _kill("proxy", (PRIMARY,), (PRIMARY,)),
    _kill("walreceiver", (STANDBY,), (STANDBY,)),
    _kill("walsender", (PRIMARY,), (PRIMARY,)),
    _kill("checkpointer", DATABASE, DATABASE),
    _stop("postmaster", DATABASE, DATABASE),
    _stop("agent", ANY, ANY),
    _stop("fence", DATABASE, DATABASE),
    _stop("etcd", ANY, ANY),
    _stop("walreceiver", (STANDBY,), (STANDBY,)),
    _stop("walsender", (PRIMARY,), (PRIMARY,)),
    _stop("startup", (STANDBY,), (STANDBY,)),
    _stop("walwriter", (PRIMARY,), ()),
    _stop("checkpointer", (PRIMARY,), ()),
    Nemesis("throttle-agent", ANY, _throttle_agent, _free_agent, ANY),
    Nemesis("upgrade-agent", ANY, _terminate_agent, nothing, ANY),
)
