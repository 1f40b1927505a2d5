"""Reading what servers and Sentinels answer."""

import asyncio

import pytest

from flightmode.model.app.cache import CacheServerState, SentinelState
from flightmode.parts.cache.redis_admin_client import parse_sentinel_info, parse_server_info, read_reply


async def read(data: bytes) -> object:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    return await read_reply(reader)


async def test_a_reply_is_read_whole_or_is_an_error() -> None:
    assert await read(b"*3\r\n$4\r\na\r\nb\r\n*-1\r\n+OK\r\n") == ["a\r\nb", None, "OK"]
    for wrong in (b"-NOAUTH no\r\n", b"$9\r\nshort", b"*x\r\n", b""):
        with pytest.raises(ConnectionError):
            await read(wrong)


def test_a_server_that_loads_its_data_is_not_empty() -> None:
    replica = "master_host:::1\r\nmaster_link_status:up\r\nslave_priority:100\r\ndb0:keys=1\r\n"
    assert parse_server_info("a", replica) == CacheServerState("a", "::1", is_synced=True, is_promotable=True)
    assert parse_server_info("a", "loading:1\r\n") == CacheServerState("a", is_loading=True)
    saving = "slave_priority:0\r\naof_rewrite_scheduled:1\r\n"
    assert parse_server_info("a", saving) == CacheServerState("a", is_empty=True, is_saving=True)


def test_only_a_connected_replica_with_a_priority_is_a_candidate() -> None:
    def replica(host: str, flags: str = "slave", link: str = "ok", rank: str = "100") -> list[str]:
        return ["ip", host, "flags", flags, "master-link-status", link, "slave-priority", rank]

    unfit = replica("b", "s_down,slave"), replica("c", link="err"), replica("d", rank="0")
    group = ["flags", "master,failover_in_progress", "config-epoch", "3"]
    found = parse_sentinel_info("s", group, "p", [replica("a"), *unfit])
    assert found == SentinelState("s", "p", 3, is_failing_over=True, candidates=("a",))
