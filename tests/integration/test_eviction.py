"""What a full cache drops and what it keeps, with a real Redis."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import redis

from flightmode.daemon.cache_evictor import log_in_to_own_server
from flightmode.health.finding import Finding
from flightmode.model.app.cache import APP, NODE, QUEUE, QUEUE_DATABASE
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection
from flightmode.parts.cache.eviction import evict_keys
from flightmode.parts.cache.flush_guard import guard_queues
from flightmode.parts.cache.provision.credentials import account_password
from flightmode.parts.cache.redis_admin_client import parse_server_info
from flightmode.parts.cache.rules.findings import cache_findings
from tests.integration.cache_server import CacheServer, run_cache_server
from tests.integration.server_dirs import room
from tests.unit import caches
from tests.wait import until

pytestmark = pytest.mark.integration

PAGE = b"x" * 50_000
HOUR_S = 3600


@pytest.fixture
def server(request: pytest.FixtureRequest) -> Iterator[CacheServer]:
    with room("fm-cache-") as home, run_cache_server(home, getattr(request, "param", "")) as made:
        yield made


def fill_cache(client: redis.Redis, name: str, ttl_s: int | None) -> None:
    """Write pages until the server refuses one."""
    with pytest.raises(redis.OutOfMemoryError):
        [client.set(f"{name}{number}", PAGE, ex=ttl_s) for number in range(1000)]


async def is_full(server: CacheServer) -> bool:
    seen = await until(lambda: server.local.build_client().observe_server("127.0.0.1"), "Redis answers")
    return bool(seen.is_full)


@contextmanager
def run_evictor(server: CacheServer) -> Iterator[None]:
    with subprocess.Popen([sys.executable, "-m", "flightmode.daemon.cache_evictor", server.home]) as process:
        try:
            yield
        finally:
            process.kill()


async def evict_all_that_may_go(server: CacheServer, client: redis.Redis, left: set[bytes]) -> None:
    """Lower the limit so far that the server stays full, and wait until only `left` is left."""
    with server.connect(account=NODE) as admin:
        admin.config_set("maxmemory", "1")
    with run_evictor(server):
        await until(lambda: set(client.keys()), "only what is spared is left", holds=left.issuperset)
        # The server runs this after the round that dropped the last page.
        assert set(client.keys()) == left


async def test_a_full_cache_drops_its_values_and_no_key_of_a_queue(server: CacheServer) -> None:
    with server.connect() as cache, server.connect(QUEUE_DATABASE) as queue, server.connect(1) as other:
        queue.set("any key", 1, ex=HOUR_S)
        other.set("any key", 1, ex=HOUR_S)
        cache.lpush("celery", "task")
        cache.xadd("tasks", {"id": 1})
        cache.hset("rq:job:1", "data", "x")
        cache.hset("jobs of another library", "data", "x")
        cache.zadd("asgi:group:chat", {"specific.a!b": 1})
        cache.sadd("_kombu.binding.celery", "x")
        for key in ("celery", "tasks", "rq:job:1", "_kombu.binding.celery", "asgi:group:chat"):
            cache.expire(key, HOUR_S)
        spared = set(cache.keys())
        cache.set(b"\xff no expiry", 1)
        cache.set("rq:a cached page", 1, ex=HOUR_S)
        assert not await is_full(server)

        fill_cache(cache, "page", HOUR_S)
        assert await is_full(server)
        await evict_all_that_may_go(server, cache, spared)
        assert queue.keys() == other.keys() == [b"any key"]

        for command in ("FLUSHALL", f"SWAPDB 0 {QUEUE_DATABASE}"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                cache.execute_command(*command.split())
        assert queue.keys() == [b"any key"]


def may_clear(server: CacheServer) -> bool:
    with server.connect(account=NODE) as admin:
        return bool(admin.execute_command("ACL DRYRUN", APP, "FLUSHDB") in (b"OK", "OK", True))


@pytest.mark.parametrize("task", ["SADD shop_kombu.binding.mail x", "XADD taskiq * task x", "ZADD later 1 x"])
async def test_clearing_a_cache_never_erases_a_queue(server: CacheServer, task: str) -> None:
    with server.connect() as cache, server.connect(QUEUE_DATABASE) as queue:
        queue.auth(account_password(server.home, APP), QUEUE)
        queue.lpush("celery", "task")
        with pytest.raises(redis.exceptions.NoPermissionError):
            queue.flushdb()

        cache.mset({f"page{number}": 1 for number in range(600)})
        cache.execute_command(*task.split())
        with run_evictor(server):
            await until(lambda: not may_clear(server), "FLUSHDB is refused")
        with pytest.raises(redis.exceptions.NoPermissionError):
            cache.flushdb()

        cache.delete(task.split()[1])
        # Some caches keep an index of their values, which expires with them.
        cache.sadd("index", "page0")
        cache.expire("index", HOUR_S)
        with log_in_to_own_server(server.home) as connection:
            rounds = guard_queues(connection, hold_s=0)
            await until(lambda: next(rounds) and may_clear(server), "FLUSHDB is allowed again")
        cache.flushdb()
        assert (cache.dbsize(), queue.llen("celery")) == (0, 1)


@pytest.mark.slow
@pytest.mark.parametrize("server", ['eviction = "volatile-ttl"'], indirect=True)
async def test_a_volatile_policy_keeps_values_without_an_expiry(server: CacheServer) -> None:
    with server.connect() as cache:
        cache.set("for ever", 1)
        fill_cache(cache, "page", HOUR_S)
        await evict_all_that_may_go(server, cache, {b"for ever"})


def test_eviction_makes_room_and_stops_there(server: CacheServer) -> None:
    with server.connect() as cache:
        fill_cache(cache, "page", None)
        before = cache.dbsize()
        with log_in_to_own_server(server.home) as connection:
            evict_keys(connection, "noeviction")
            assert cache.dbsize() == before
            while evict_keys(connection, "allkeys-lru") == 0:
                pass
            state = parse_server_info("127.0.0.1", connection.send_command("INFO"))
            assert (state.is_full, state.filling_database) == (False, None)
        assert 0.6 * before < cache.dbsize() < 0.8 * before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "pages", "advice"),
    [
        (QUEUE_DATABASE, 225, 'at QUEUE_URL. If they are cached values, give your cache the address os.environ["CACHE'),
        (1, 225, "in database 1"),
        (0, 225, 'at CACHE_URL. If all strings there are cached values, set cache.eviction = "allkeys-lru"'),
    ],
)
def test_status_names_keys_that_stay_before_the_server_is_full(
    server: CacheServer, database: int, pages: int, advice: str
) -> None:
    with server.connect(database) as client, log_in_to_own_server(server.home) as connection:

        def list_findings() -> list[Finding]:
            primary = parse_server_info(caches.AMS, connection.send_command("INFO"))
            return list(cache_findings(caches.seen(primary, caches.REPLICA)))

        for number in range(pages):
            if number == pages - 40:
                assert list_findings() == []
            client.set(f"page{number}", PAGE)
        (finding,) = list_findings()
        assert finding.code == "FM784"
        assert advice in finding.what


@pytest.mark.slow
async def test_values_that_are_in_use_stay(server: CacheServer) -> None:
    with server.connect() as cache:
        fill_cache(cache, "page", None)
        await until(lambda: cache.object("idletime", "page200"), holds=lambda idle_s: idle_s > 2)
        used = [f"page{number}" for number in range(50)]
        cache.touch(*used)
        with log_in_to_own_server(server.home) as connection:
            while evict_keys(connection, "allkeys-lru") == 0:
                pass
        assert cache.exists(*used) == len(used)


@pytest.mark.slow
def test_a_page_is_found_among_many_keys_of_a_queue(server: CacheServer) -> None:
    with server.connect() as cache, server.connect(account=NODE) as admin:
        cache.eval("for number = 1, 2000 do redis.call('HSET', 'rq:job:' .. number, 'data', 'x') end", 0)
        found = 0
        with log_in_to_own_server(server.home) as connection:
            for _ in range(30):
                admin.config_set("maxmemory", "0")
                cache.set("page", PAGE)
                admin.config_set("maxmemory", "1")
                evict_keys(connection, "allkeys-lru")
                found += not cache.exists("page")
        # Two rounds of three find it.  With 200 samples, one of ten would.
        assert found >= 9


@pytest.mark.slow
async def test_the_evictor_comes_back_after_its_connections_are_cut(server: CacheServer) -> None:
    with server.connect() as cache, server.connect(account=NODE) as admin, run_evictor(server):
        await until(lambda: sum(each["cmd"] == "eval" for each in admin.client_list()), "it works", equals=2)
        assert admin.client_kill_filter(user=NODE, skipme=True) == 2
        cache.lpush("celery", "task")
        cache.set("page", PAGE)
        admin.config_set("maxmemory", "1")
        await until(lambda: not cache.exists("page") and not may_clear(server), "it evicts and guards again")


@pytest.mark.parametrize("reply", [b"", b":1", b"$9\r\nab\r\n", b"*2\r\n:1\r\n", b"$x\r\n", b"-LOADING\r\n"])
def test_an_error_or_a_cut_reply_is_a_connection_error(reply: bytes) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, ours.makefile("rb") as replies:
        theirs.sendall(reply)
        theirs.shutdown(socket.SHUT_WR)
        with pytest.raises(ConnectionError):
            BlockingCacheConnection(ours, replies).send_command("PING")
