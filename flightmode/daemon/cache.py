"""`python -m flightmode.daemon.cache VERB DIRECTORY`: starts and stops the cache's processes.

Redis and Sentinel rewrite the file that they were started with.  So each gets a copy of what
`provision` wrote, with the roles of this moment.  Then this process becomes that program.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from flightmode.model.app import cache
from flightmode.model.app.cache import NODE
from flightmode.parts.cache.hand_over import fail_over_before_stop, hand_over_or_refuse
from flightmode.parts.cache.local_node import NO_ANSWER, POLL_S, LocalCacheNode, wait_until_healthy
from flightmode.parts.cache.reload_secrets import digest_fixed_settings, reload_secrets
from flightmode.parts.cache.repair_data_files import DAMAGED, repair_data_files
from flightmode.parts.cache.rules import startup_role
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import write_private
from flightmode.signals import reset_signals

_RELOADS_S: Final = 60.0
_BACK_S: Final = 600.0
"""How long a restarted server may take to copy its primary."""


def run_sentinel(local: LocalCacheNode) -> None:
    """Become the Sentinel."""
    path = Path(local.settings.state_dir, cache.SENTINEL_CONF)
    before = path.read_text(errors="replace") if path_exists(path) else ""
    lines = startup_role.render_sentinel_state(local.settings, before, asyncio.run(local.build_client().observe_all()))
    local.exec_with_config(cache.SENTINEL_CONF, local.settings.state_dir, lines, "--sentinel")


def run_server(local: LocalCacheNode) -> None:
    """Wait until the server's role is clear, and become the server."""
    write_private(local.started, digest_fixed_settings(local.directory))
    for repair in repair_data_files(local.complete.parent, local.settings.program):
        print(repair, file=sys.stderr)
    began_s, told = time.monotonic(), ""
    while True:
        seen, waited_s = asyncio.run(local.build_client().observe_all()), time.monotonic() - began_s
        has_data, is_damaged = path_exists(local.complete), path_exists(local.complete.with_name(DAMAGED))
        role = startup_role.decide_server_start(
            local.me, seen, has_data=has_data, waited_s=waited_s, is_damaged=is_damaged
        )
        if isinstance(role, startup_role.StartCacheServer):
            break
        if role.why != told:
            print(f"waiting: {role.why}", file=sys.stderr)
        told = role.why
        time.sleep(POLL_S if waited_s < startup_role.YIELDS_S else 2.0)
        # `provision` may have replaced a node meanwhile.
        local = LocalCacheNode(local.directory)
    local.data.mkdir(mode=0o700, exist_ok=True)
    lines = f"dir {local.data}\nreplica-priority 0\n"
    lines += f"replicaof {role.follows} {local.cache.server_port}\n" if role.follows else ""
    python = [sys.executable, *sys.orig_argv[1:-3]]
    evictor = [*build_respawn_argv(os.getpid()), *python, "flightmode.daemon.cache_evictor"]
    # They stay in the unit's cgroup, so they end with the server.
    for program in (evictor, [*python, "flightmode.daemon.cache", "admit"]):
        subprocess.run(["setsid", "--fork", *program, str(local.directory)], check=True)
    local.exec_with_config(cache.SERVER_CONF, local.settings.run_dir, lines)


def build_respawn_argv(pid: int) -> list[str]:
    """Return the words that run a command again whenever it ends, while that process lives."""
    return ["/bin/sh", "-c", f'while kill -0 {pid}; do "$@"; sleep 1; done', "sh"]


async def allow_promotion(local: LocalCacheNode) -> None:
    """Let the Sentinels promote the starting server, once it has the data."""
    had_data, began_s, client = path_exists(local.complete), time.monotonic(), local.build_client(NODE)
    while True:
        server, waited_s = await client.observe_server(local.me), time.monotonic() - began_s
        if server and startup_role.may_be_promoted(server, had_data=had_data, waited_s=waited_s):
            try:
                write_private(local.complete, "")
                local.complete.with_name(DAMAGED).unlink(missing_ok=True)
                await client.send_commands(local.me, local.cache.server_port, "CONFIG SET replica-priority 100")
            except OSError as failure:
                print(f"can't make this server promotable yet: {failure!r}", file=sys.stderr)
            else:
                return
        await asyncio.sleep(POLL_S if waited_s < startup_role.YIELDS_S else 2.0)


async def step_down(local: LocalCacheNode) -> None:
    """If this server is the primary, hand over and restart it as a replica.  Raises OSError."""
    if await hand_over_or_refuse(local):
        await _call_restart(cache.SERVER)


async def reload_server(local: LocalCacheNode) -> None:
    """Give the running server its new secrets.  Raises OSError if it needs a restart."""
    began_ns = time.time_ns()
    if local.started.read_text() != digest_fixed_settings(local.directory):
        raise OSError("more than the server's secrets have changed")
    async with asyncio.timeout(_RELOADS_S):
        await reload_secrets(local.build_client(NODE), local.me, local.directory)
    os.utime(local.started, ns=(began_ns, began_ns))


async def restart_unit(local: LocalCacheNode, unit: str, *, only_replica: bool = False) -> None:
    """Restart a unit, and wait until the cache has all that it had before."""
    before = await local.build_client().observe_all()
    if only_replica and local.me not in before.replicas:
        return
    if unit == cache.SERVER:
        await hand_over_or_refuse(local)
    await _call_restart(unit)
    await wait_until_healthy(local, _BACK_S, lambda now: startup_role.list_unrecovered_members(before, now))


async def _call_restart(unit: str) -> None:
    process = await asyncio.create_subprocess_exec("systemctl", "restart", unit)
    if await process.wait() != 0:
        raise OSError(f"{unit} does not restart: see `journalctl -u {unit}`")


async def check_local_cache(local: LocalCacheNode) -> None:
    """Raise OSError unless this node's Sentinel and server answer."""
    client, has_server = local.build_client(), any(e.host == local.me for e in local.cache.servers)
    if await client.observe_sentinel(local.me) is None:
        raise OSError(f"its Sentinel does not answer: see `journalctl -u {cache.SENTINEL}`")
    if has_server and await client.observe_server(local.me) is None:
        raise OSError(f"its server does not answer: see `journalctl -u {cache.SERVER}`")


VERBS: Final[dict[str, Callable[[LocalCacheNode], None]]] = {
    "sentinel": run_sentinel,
    "server": run_server,
    "admit": lambda local: asyncio.run(allow_promotion(local)),
    "hand-over": lambda local: asyncio.run(fail_over_before_stop(local)),
    "step-down": lambda local: asyncio.run(step_down(local)),
    "check": lambda local: asyncio.run(check_local_cache(local)),
    "reload-server": lambda local: asyncio.run(reload_server(local)),
    "restart-sentinel": lambda local: asyncio.run(restart_unit(local, cache.SENTINEL)),
    "restart-server": lambda local: asyncio.run(restart_unit(local, cache.SERVER)),
    "restart-replica": lambda local: asyncio.run(restart_unit(local, cache.SERVER, only_replica=True)),
}

if __name__ == "__main__":
    reset_signals()
    try:
        VERBS[sys.argv[1]](LocalCacheNode(Path(sys.argv[2])))
    except OSError as failure:
        sys.exit(str(failure) or NO_ANSWER)
