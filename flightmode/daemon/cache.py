"""`python -m flightmode.daemon.cache VERB DIRECTORY`: starts and stops the cache's processes.

Redis and Sentinel rewrite the file that they were started with.  So each gets a copy of what
`provision` wrote, with the roles of this moment.  Then this process becomes that program.
"""

import asyncio
import os
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.model import cache
from flightmode.model.cache import GROUP, NODE, STEERER, WATCHER, CacheObservation, CacheSettings
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.parts.cache.reload_secrets import digest_fixed_settings, reload_secrets
from flightmode.parts.cache.rules import planned_stop, startup_role
from flightmode.pki.private_files import write_private
from flightmode.signals import reset_signals
from flightmode.store import codec
from flightmode.timeouts import limit_time

_NO_ANSWER: Final = "the cache does not answer"
_POLL_S: Final = 0.25
_REJOINS_S: Final = 30.0
_COPIES_S: Final = 240.0
"""How long a planned stop of the primary waits for a silent replica, and for one that answers."""
_HANDS_OVER_S: Final = 10.0
_PAUSE_MS: Final = 30_000
"""Outlasts a hand-over, so that the old primary takes no write before it stops."""
_CATCHES_UP_S: Final = 8.0
_DRAINS_S: Final = 2.5
"""How long a paused primary waits for its replicas.  After 5 s, the Sentinels count it as down."""
_RELOADS_S: Final = 60.0
_BACK_S: Final = 600.0
"""How long a restarted server may take to copy its primary."""


class LocalCacheNode:
    """The cache's part of this node."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.settings = codec.load(CacheSettings, (directory / cache.SETTINGS).read_bytes())
        self.me, self.cache = self.settings.host, self.settings.cache
        self._tls = ssl.create_default_context(cafile=directory / "tls" / "ca.crt")
        self._tls.load_cert_chain(directory / "tls" / "peer.pem")
        self.data = Path(self.settings.state_dir, Path(self.settings.program).name)
        # Among the data files, so that it goes when somebody deletes them.
        self.complete = self.data / "appendonlydir" / "complete"
        self.started = Path(self.settings.run_dir, cache.STARTED)

    def build_client(self, account: str = WATCHER) -> CacheAdminClient:
        return CacheAdminClient(self.cache, self._tls, dict(self.settings.passwords)[account], account)

    def exec_with_config(self, name: str, room: str, lines: str, *options: str) -> None:
        """Run the program on a copy of the file `name`, with more lines."""
        copy, program = Path(room, name), self.settings.program
        write_private(copy, (self.directory / name).read_text() + lines)
        os.execv(program, [program, str(copy), *options])


def run_sentinel(local: LocalCacheNode) -> None:
    """Become the Sentinel."""
    path = Path(local.settings.state_dir, cache.SENTINEL_CONF)
    before = path.read_text(errors="replace") if path.exists() else ""
    lines = startup_role.render_sentinel_state(local.settings, before, asyncio.run(local.build_client().observe_all()))
    local.exec_with_config(cache.SENTINEL_CONF, local.settings.state_dir, lines, "--sentinel")


def run_server(local: LocalCacheNode) -> None:
    """Wait until the server's role is clear, and become the server."""
    write_private(local.started, digest_fixed_settings(local.directory))
    began_s, told = time.monotonic(), ""
    while True:
        seen, waited_s = asyncio.run(local.build_client().observe_all()), time.monotonic() - began_s
        has_data = local.complete.exists()
        role = startup_role.decide_server_start(local.me, seen, has_data=has_data, waited_s=waited_s)
        if isinstance(role, startup_role.StartCacheServer):
            break
        if role.why != told:
            print(f"waiting: {role.why}", file=sys.stderr)
        told = role.why
        time.sleep(_POLL_S if waited_s < startup_role.YIELDS_S else 2.0)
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
    had_data, began_s, client = local.complete.exists(), time.monotonic(), local.build_client(NODE)
    while True:
        server, waited_s = await client.observe_server(local.me), time.monotonic() - began_s
        if server and startup_role.may_be_promoted(server, had_data=had_data, waited_s=waited_s):
            try:
                write_private(local.complete, "")
                await client.send_commands(local.me, local.cache.server_port, "CONFIG SET replica-priority 100")
            except OSError as failure:
                print(f"can't make this server promotable yet: {failure!r}", file=sys.stderr)
            else:
                return
        await asyncio.sleep(_POLL_S if waited_s < startup_role.YIELDS_S else 2.0)


async def fail_over_before_stop(local: LocalCacheNode) -> None:
    """Before systemd stops the primary, have the Sentinels promote a replica.

    This can't refuse the stop.  If it fails, the Sentinels miss the primary, and then pick the
    replica with the most data.  A failover on request goes by offsets that may be 10 s old.
    """
    seen = await local.build_client().observe_all()
    if seen.primary != local.me or not seen.replicas:
        return
    await _drain_writes(local, seen.replicas)
    if not planned_stop.list_stop_needs(local.me, seen):
        await _promote_replica(local, seen)


async def _drain_writes(local: LocalCacheNode, replicas: Sequence[str]) -> None:
    """Pause writes, and wait until the replicas have the last ones.  The Sentinels would not wait."""
    # The pause must be short, so a long lag has to shrink before it.
    await _wait_for_replicas(local, replicas, _CATCHES_UP_S)
    await local.build_client(NODE).send_commands(local.me, local.cache.server_port, f"CLIENT PAUSE {_PAUSE_MS} WRITE")
    await _wait_for_replicas(local, replicas, _DRAINS_S)


async def _wait_for_replicas(local: LocalCacheNode, replicas: Sequence[str], within_s: float) -> None:
    """Wait until all of them have this primary's writes up to now.  Raises OSError."""
    client, lagging = local.build_client(), replicas
    try:
        async with limit_time(within_s):
            end = await client.read_offset(local.me, follows="")
            if end is None:
                raise ConnectionError("this server no longer answers as the cache's primary")
            while True:
                offsets = {host: await client.read_offset(host, follows=local.me) for host in lagging}
                if not (lagging := planned_stop.list_lagging_replicas(end, offsets)):
                    return
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        raise TimeoutError(f"the cache's replica on {', '.join(lagging)} lags, so a stop may lose writes") from None


async def _promote_replica(local: LocalCacheNode, seen: CacheObservation) -> None:
    able = next(each.host for each in seen.sentinels if each.candidates)
    steerer = replace(local.build_client(STEERER), account="default")
    await steerer.send_commands(able, local.cache.sentinel_port, f"SENTINEL FAILOVER {GROUP}")
    await _wait_until_healthy(
        local, _HANDS_OVER_S, lambda now: ["a new primary"] * (now.elected_primary_host in (None, local.me))
    )


async def _hand_over_or_refuse(local: LocalCacheNode) -> bool:
    """Make it safe to stop this server, or raise OSError.  Return whether it had to hand over."""
    try:
        seen = await _wait_until_stoppable(local)
        if seen.primary != local.me or not seen.replicas:
            return False
        await _hand_over(local, seen)
    except OSError as failure:
        raise OSError(
            f"{str(failure) or _NO_ANSWER}. The cache's primary was not stopped, to keep its writes. "
            "See `flightmode explain FM781`"
        ) from failure
    return True


async def _wait_until_stoppable(local: LocalCacheNode) -> CacheObservation:
    began_s = served_s = time.monotonic()
    while True:
        asked_s, seen = time.monotonic(), await local.build_client().observe_all()
        if planned_stop.serves_as_primary(local.me, seen):
            served_s = time.monotonic()
        if not (needs := planned_stop.list_stop_needs(local.me, seen, down_for_s=asked_s - served_s)):
            return seen
        within_s = _COPIES_S if len(seen.servers) == len(local.cache.servers) else _REJOINS_S
        if asked_s - began_s > within_s:
            raise TimeoutError(f"after {asked_s - began_s:.0f} s, the cache lacks {', '.join(needs)}")
        await asyncio.sleep(_POLL_S)


async def _hand_over(local: LocalCacheNode, seen: CacheObservation) -> None:
    try:
        await _drain_writes(local, seen.replicas)
    except OSError:
        await local.build_client(NODE).send_commands(local.me, local.cache.server_port, "CLIENT UNPAUSE")
        raise
    # If this fails, the failover may still come.  So the pause stays until it expires.
    await _promote_replica(local, seen)


async def step_down(local: LocalCacheNode) -> None:
    """If this server is the primary, hand over and restart it as a replica.  Raises OSError."""
    if await _hand_over_or_refuse(local):
        await _call_restart(cache.SERVER)


async def reload_server(local: LocalCacheNode) -> None:
    """Give the running server its new secrets.  Raises OSError if it needs a restart."""
    began_ns = time.time_ns()
    if local.started.read_text() != digest_fixed_settings(local.directory):
        raise OSError("more than the server's secrets have changed")
    async with limit_time(_RELOADS_S):
        await reload_secrets(local.build_client(NODE), local.me, local.directory)
    os.utime(local.started, ns=(began_ns, began_ns))


async def restart_unit(local: LocalCacheNode, unit: str, *, only_replica: bool = False) -> None:
    """Restart a unit, and wait until the cache has all that it had before."""
    before = await local.build_client().observe_all()
    if only_replica and local.me not in before.replicas:
        return
    if unit == cache.SERVER:
        await _hand_over_or_refuse(local)
    await _call_restart(unit)
    await _wait_until_healthy(local, _BACK_S, lambda now: startup_role.list_unrecovered_members(before, now))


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


async def _wait_until_healthy(
    local: LocalCacheNode, within_s: float, lacks: Callable[[CacheObservation], list[str]]
) -> None:
    until_s = time.monotonic() + within_s
    while lacking := lacks(await local.build_client().observe_all()):
        if time.monotonic() > until_s:
            raise TimeoutError(f"after {within_s:.0f} s, the cache lacks {', '.join(lacking)}")
        await asyncio.sleep(_POLL_S)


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
        sys.exit(str(failure) or _NO_ANSWER)
