"""Asks the cache's servers and Sentinels.  Source: Redis' protocol specification, RESP2."""

import asyncio
import re
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from flightmode.model.app.cache import (
    FILLING_ABOVE,
    FULL_ABOVE,
    GROUP,
    PEER_NAME,
    TAKEN_TASKS,
    WATCHER,
    CacheObservation,
    CacheServerState,
    CacheTopology,
    SentinelState,
)
from flightmode.parts.cache.blocking_connection import encode_command

WITHIN_S: Final = 2.0
_WITHHOLD_TASKS: Final = f"""#!lua flags=allow-oom
local copies = 0
for database = 0, 15 do
    redis.call('SELECT', database)
    redis.call('SET', '{TAKEN_TASKS}:withheld', 1, 'PX', 1000)
    copies = copies + redis.call('HLEN', '{TAKEN_TASKS}')
end
return copies"""


@dataclass(frozen=True, slots=True)
class CacheConnection:
    """A connection that stays open."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send_command(self, *words: str) -> Any:
        """Send one command, and wait for as long as it takes.  Raises OSError."""
        self.writer.write(encode_command(*words))
        return await read_reply(self.reader)


@dataclass(frozen=True, slots=True)
class CacheAdminClient:
    """One account's access to all servers and Sentinels."""

    cache: CacheTopology
    tls: ssl.SSLContext
    password: str
    account: str = WATCHER

    async def send_commands(self, host: str, port: int, *commands: str) -> list[Any]:
        """Send commands on a new connection.  Raises OSError, also if one is refused."""
        async with asyncio.timeout(WITHIN_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=self.tls, server_hostname=PEER_NAME)
            try:
                lines = (f"AUTH {self.account} {self.password}", *commands)
                writer.write("".join(f"{line}\r\n" for line in lines).encode())
                return [await read_reply(reader) for _ in lines][1:]
            finally:
                writer.close()

    @asynccontextmanager
    async def connect_to_server(self, host: str) -> AsyncIterator[CacheConnection]:
        """Log in to a server.  Raises OSError."""
        reader, writer = await asyncio.open_connection(
            host, self.cache.server_port, ssl=self.tls, server_hostname=PEER_NAME
        )
        try:
            connection = CacheConnection(reader, writer)
            await connection.send_command("AUTH", self.account, self.password)
            yield connection
        finally:
            writer.transport.abort()

    async def observe_all(self) -> CacheObservation:
        """Ask everybody at once."""
        servers, sentinels = await asyncio.gather(
            asyncio.gather(*(self.observe_server(each.host) for each in self.cache.servers)),
            asyncio.gather(*(self.observe_sentinel(each.host) for each in self.cache.nodes)),
        )
        return CacheObservation(self.cache, tuple(filter(None, servers)), tuple(filter(None, sentinels)))

    async def observe_server(self, host: str) -> CacheServerState | None:
        """Return what a server says, or None without an answer."""
        try:
            (info,) = await self.send_commands(host, self.cache.server_port, "INFO")
        except OSError:
            return None
        return parse_server_info(host, info)

    async def read_offset(self, host: str, *, follows: str) -> int | None:
        """Return how many bytes of the replication stream a server has applied.

        None without an answer, or if its primary is not `follows`: another stream proves nothing.
        """
        try:
            (info,) = await self.send_commands(host, self.cache.server_port, "INFO replication")
        except OSError:
            return None
        told = _parse_info_fields(info)
        return int(told["master_repl_offset"]) if told.get("master_host", "") == follows else None

    async def withhold_tasks(self, host: str) -> int:
        """Hand out no task for a second.  Return how many copies the relays have yet to release.  Raises OSError."""
        async with asyncio.timeout(WITHIN_S), self.connect_to_server(host) as connection:
            return int(await connection.send_command("EVAL", _WITHHOLD_TASKS, "0"))

    async def observe_sentinel(self, host: str) -> SentinelState | None:
        """Return what a Sentinel says, or None without an answer."""
        # The epoch is read first, so that a new epoch never comes with the old address.
        asked = (f"SENTINEL {x} {GROUP}" for x in ("MASTER", "GET-MASTER-ADDR-BY-NAME", "REPLICAS"))
        try:
            group, address, replicas = await self.send_commands(host, self.cache.sentinel_port, *asked)
        except OSError:
            return None
        return parse_sentinel_info(host, group, address[0], replicas)


async def read_reply(reader: asyncio.StreamReader) -> Any:
    """Read one reply: a text, None, or a list of replies.  Raises OSError."""
    try:
        line = (await reader.readuntil(b"\r\n"))[:-2].decode(errors="replace")
        kind, rest = line[:1], line[1:]
        if kind in ("+", ":"):
            return rest
        if kind not in ("$", "*"):
            raise ConnectionError(f"the cache answers: {rest}")
        if int(rest) < 0:
            return None
        if kind == "*":
            return [await read_reply(reader) for _ in range(int(rest))]
        return (await reader.readexactly(int(rest) + 2))[:-2].decode(errors="replace")
    except (EOFError, ValueError, asyncio.LimitOverrunError) as wrong:
        raise ConnectionError(f"the cache's answer is incomplete: {wrong}") from None


def parse_server_info(host: str, info: str) -> CacheServerState:
    """Parse the answer to INFO."""
    told = _parse_info_fields(info)
    is_loading = told.get("loading") == "1"
    has_keys = any(value.startswith("keys=") for value in told.values())
    used_bytes = int(told.get("used_memory", 0)) - int(told.get("mem_not_counted_for_evict", 0))
    limit_bytes = int(told.get("maxmemory", 0))
    return CacheServerState(
        host,
        follows=told.get("master_host", ""),
        is_synced=told.get("master_link_status") == "up",
        is_promotable=told.get("slave_priority", "0") != "0",
        is_empty=not (has_keys or is_loading),
        is_loading=is_loading,
        is_saving="1" in (told.get("aof_rewrite_in_progress"), told.get("aof_rewrite_scheduled")),
        is_full=0 < FULL_ABOVE * limit_bytes < used_bytes,
        filling_database=_find_database_with_most_keys(info) if 0 < FILLING_ABOVE * limit_bytes < used_bytes else None,
    )


def _find_database_with_most_keys(info: str) -> int | None:
    key_counts = {int(database): int(keys) for database, keys in re.findall(r"(?m)^db(\d+):keys=(\d+)", info)}
    return max(key_counts, key=key_counts.__getitem__, default=None)


def parse_sentinel_info(
    host: str, group: Sequence[str], names: str, replicas: Sequence[Sequence[str]]
) -> SentinelState:
    """Parse the answers to SENTINEL MASTER and SENTINEL REPLICAS."""
    told = _pairs_to_dict(group)
    candidates = (
        each["ip"]
        for each in map(_pairs_to_dict, replicas)
        if (each["flags"], each["master-link-status"]) == ("slave", "ok") and each["slave-priority"] != "0"
    )
    is_failing_over = "failover_in_progress" in told["flags"]
    epoch = int(told["config-epoch"])
    return SentinelState(host, names, epoch, is_failing_over, tuple(sorted(candidates)))


def _parse_info_fields(info: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in info.splitlines() if ":" in line)


def _pairs_to_dict(pairs: Sequence[str]) -> dict[str, str]:
    return dict(zip(pairs[::2], pairs[1::2], strict=False))
