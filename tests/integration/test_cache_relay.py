"""The cache's relay before real servers and Sentinels.  Plain Redis judges what a client must see."""

import os
import signal
import socket
import subprocess
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import redis

from flightmode.demo.lab.cgroup import LabCgroups
from flightmode.model.app import cache as names
from flightmode.model.app.app_paths import worker_unit
from flightmode.parts.cache.blocking_connection import encode_command
from flightmode.parts.cache.local_node import LocalCacheNode
from flightmode.parts.cache.redis_admin_client import parse_server_info
from tests.integration.cache_server import RelayedCache, run_relayed_cache
from tests.wait import NEVER_S, WAIT_S, until, until_blocking

WORKER = worker_unit("mail")
COPIES = names.TAKEN_TASKS
DUE = f"{COPIES}:due"


@pytest.fixture(scope="module")
def cgroups() -> Iterator[LabCgroups]:
    made = LabCgroups(uuid.uuid4().hex[:8], (WORKER,))
    made.create()
    yield made
    made.remove()


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory, cgroups: LabCgroups) -> Iterator[RelayedCache]:
    with run_relayed_cache(tmp_path_factory.mktemp("relay"), cgroups.root.name if cgroups.root else "none") as cache:
        yield cache


@pytest.fixture
def cache(started: RelayedCache) -> RelayedCache:
    started.connect_directly("ams").flushall()
    return started


@contextmanager
def log_in(cache: RelayedCache, node: str = "") -> Iterator[socket.socket]:
    """Connect to the relay, or straight to a node's server, without a client library."""
    url = urlsplit(cache.url)
    with socket.socket(socket.AF_UNIX if node else socket.AF_INET) as link:
        link.settimeout(WAIT_S)
        link.connect(f"{cache.home}/{node}/s" if node else (url.hostname, url.port))
        assert converse(link, f"AUTH {url.username} {url.password}", "SELECT 15") == b"+OK\r\n+OK\r\n"
        yield link


def send(link: socket.socket, *commands: str) -> None:
    link.sendall(b"".join(encode_command(*command.split()) for command in commands))


def converse(link: socket.socket, *commands: str) -> bytes:
    """Send the commands together, and return all their replies."""
    send(link, *commands, "ECHO the-end")
    replies = b""
    while not replies.endswith(b"$7\r\nthe-end\r\n"):
        replies += link.recv(65536) or pytest.fail(f"closed after {replies!r}")
    return replies.removesuffix(b"$7\r\nthe-end\r\n")


def wait_until_blocked(cache: RelayedCache) -> None:
    server = cache.connect_directly("ams")
    until_blocking(lambda: server.info("clients")["blocked_clients"], "the client waits")


CONVERSATIONS = {
    "pops": "RPUSH b 1 2 3 4, BRPOP a b 1, blpop a b 0, BLMOVE b c left RIGHT 1, BRPOPLPUSH b c 1, LRANGE c 0 -1",
    "timeouts": "BRPOP a b 0.01, BLMOVE a b LEFT LEFT 0.01, BLPOP a 0.0001",
    "wrong pops": "SET s 1, BRPOP s 1, BRPOP a, BRPOP a x, BRPOP a -1, BLMOVE a b UP LEFT 1",
    "a wrong destination": "SET s 1, RPUSH a 1, BRPOPLPUSH a s 1, LLEN a",
    "a transaction": "LPUSH a 1, MULTI, LPUSH a 2, BRPOP a 0, BRPOP none 0, MULTI, EXEC, LLEN a",
    "a failed transaction": "MULTI, LPUSH a, LPUSH a 1, EXEC, MULTI, LPUSH a 1, DISCARD, EXEC, LLEN a",
    "a pop before a watch": "RPUSH a 1 2, BRPOP a 1, WATCH a, MULTI, ZADD z 1 x, EXEC, SELECT 3, DBSIZE",
    "subscriptions": "SUBSCRIBE a b c, PSUBSCRIBE x*, UNSUBSCRIBE a b c, PUNSUBSCRIBE, RPUSH a 1, BRPOP a 1",
    "a reset": "MULTI, LPUSH a 1, RESET, LPUSH a 1, SUBSCRIBE a, AUTH queue {password}, LPUSH a 1, BLPOP a 1",
}


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("name", CONVERSATIONS)
def test_a_client_gets_the_same_bytes_as_from_the_server(cache: RelayedCache, name: str, protocol: int) -> None:
    commands = CONVERSATIONS[name].format(password=urlsplit(cache.url).password).split(", ")
    replies = []
    for node in ("ams", ""):
        cache.connect_directly("ams").flushall()
        with log_in(cache, node) as link:
            converse(link, f"HELLO {protocol}")
            replies.append(converse(link, *commands))
    assert replies[1] == replies[0]


@pytest.mark.slow
def test_large_values_long_pipelines_and_typed_lines_pass(cache: RelayedCache) -> None:
    value = bytes(range(256)) * 8192
    with cache.connect() as client, client.pipeline(transaction=False) as pipeline:
        client.rpush("large", value)
        assert client.brpop("large") == (b"large", value)
        for number in range(5000):
            pipeline.rpush("numbers", number)
            pipeline.lindex("numbers", -1)
        assert pipeline.execute()[1::2] == [b"%d" % number for number in range(5000)]
    with log_in(cache) as link:
        link.sendall(b'\r\n*0\r\nrpush typed "a b"\nbrpop "typed" 1\r\n')
        assert converse(link) == b":1\r\n*2\r\n$5\r\ntyped\r\n$3\r\na b\r\n"


@pytest.mark.slow
def test_a_pipeline_ends_although_its_client_reads_only_after_it_has_sent_everything(cache: RelayedCache) -> None:
    value = bytes(4000)
    with cache.connect() as client, client.pipeline(transaction=False) as pipeline:
        for _ in range(3000):
            pipeline.rpush("q", value)
            pipeline.lpop("q")
        assert pipeline.execute() == [1, value] * 3000


@pytest.mark.slow_but_first
@pytest.mark.parametrize("queue", ["first", "second"])
def test_a_waiting_worker_gets_a_task_from_any_of_its_queues(cache: RelayedCache, queue: str) -> None:
    with ThreadPoolExecutor() as threads, cache.connect() as client:
        popped = threads.submit(client.brpop, ["first", "second"], NEVER_S)
        wait_until_blocked(cache)
        client.lpush(queue, "task")
        assert popped.result(WAIT_S) == (queue.encode(), b"task")


@pytest.mark.parametrize(
    "commands",
    [
        "LPUSH q task",
        "ZADD q 1 task",
        "XADD q * a task",
        "MULTI, RPUSH q task, EXEC",
        "EVAL return(redis.call('RPUSH','q','task')) 0",
        "RPUSH q task, MULTI",
    ],
)
def test_a_task_waits_for_the_replica_but_a_cached_value_does_not(cache: RelayedCache, commands: str) -> None:
    primary = cache.connect_directly("ams")
    primary.config_resetstat()
    with log_in(cache) as producer, log_in(cache) as counter, cache.connect() as client:
        cache.connect_directly("fra").client_pause(NEVER_S * 1000, all=False)
        try:
            assert client.set("page", 1)
            assert converse(counter, "SELECT 0", "EVAL return(1) 0") == b"+OK\r\n:1\r\n"
            assert "cmdstat_wait" not in primary.info("commandstats")
            send(producer, *commands.split(", "))
            until_blocking(lambda: any(row["cmd"] in ("wait", "multi") for row in primary.client_list()), "WAIT")
            producer.setblocking(False)
            with pytest.raises(BlockingIOError):
                producer.recv(1)
        finally:
            cache.connect_directly("fra").client_unpause()
        producer.settimeout(WAIT_S)
        assert producer.recv(1) in b":$+"


@pytest.mark.slow
async def test_each_of_three_servers_has_an_acknowledged_task_and_the_relay_follows_a_failover(tmp_path: Path) -> None:
    with run_relayed_cache(tmp_path, third_kind="database") as cache, cache.connect() as client:
        replicas = [cache.connect_directly(node) for node in ("fra", "wit")]
        for count in range(1, 201):
            client.lpush("q", "task")
            assert [replica.llen("q") for replica in replicas] == [count, count]
        admin = LocalCacheNode(cache.home / "ams").build_client()

        async def count_candidates() -> list[int]:
            return [len(sentinel.candidates) for sentinel in (await admin.observe_all()).sentinels]

        await until(count_candidates, "each Sentinel knows both replicas", equals=[2, 2, 2])
        cache.servers["ams"].kill()
        until_blocking(lambda: client.llen("q"), "a new primary", equals=200, not_yet=redis.ConnectionError)
        assert client.lpush("q", "new") == 201
        assert client.brpop("q") == (b"q", b"task")


def test_tasks_wait_for_a_silent_replica_only_until_the_sentinels_vouch_for_the_primary(cache: RelayedCache) -> None:
    primary = cache.connect_directly("ams")

    def count_waits_of_a_push() -> int:
        primary.config_resetstat()
        client.lpush("q", "task")
        return primary.info("commandstats").get("cmdstat_wait", {"calls": 0})["calls"]

    with cache.connect() as client:
        cache.servers["fra"].send_signal(signal.SIGSTOP)
        try:
            assert count_waits_of_a_push() == 1
            # WAIT has timed out by now, so the relay has decided.
            assert count_waits_of_a_push() == 0
        finally:
            cache.servers["fra"].send_signal(signal.SIGCONT)
        until_blocking(count_waits_of_a_push, "tasks wait again", equals=1)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("pop", ["BRPOP q 0", "BLMOVE q busy RIGHT LEFT 0"])
def test_a_task_that_no_worker_has_read_is_put_back_in_its_place(cache: RelayedCache, pop: str) -> None:
    primary = cache.connect_directly("ams")
    primary.lpush("q", "first", "second")
    with log_in(cache) as link:
        send(link, pop)
        link.recv(1, socket.MSG_PEEK)
    until_blocking(lambda: all(row["user"] != names.QUEUE for row in primary.client_list()), "it has left")
    ((owner, due_s),) = primary.zrange(DUE, 0, -1, withscores=True)
    assert 10 < due_s - primary.time()[0] <= 15
    with cache.connect() as client:
        assert client.brpop("other", 0.01) is None
        assert primary.lrange("q", 0, -1) == [b"second"]
        primary.zadd(DUE, {owner: 0})
        assert client.brpop("other", 0.01) is None
    assert primary.lrange("q", 0, -1) == [b"second", b"first"]
    assert primary.keys() == [b"q"]


def test_a_moved_task_that_its_worker_has_finished_is_not_put_back(cache: RelayedCache) -> None:
    """The copy is never released, as when the relay dies."""
    primary = cache.connect_directly("ams")
    primary.lpush("q", "task")
    with log_in(cache) as link:
        send(link, "BLMOVE q busy RIGHT LEFT 0")
        link.recv(1, socket.MSG_PEEK)
    assert primary.lrem("busy", 1, "task") == 1
    (owner,) = primary.zrange(DUE, 0, -1)
    primary.zadd(DUE, {owner: 0})
    with cache.connect() as client:
        assert client.brpop("q", 0.01) is None
    assert primary.keys() == []


@pytest.mark.parametrize(
    "then", ["waits", "leaves", "BRPOP q 0.01", "SELECT 1", "SUBSCRIBE news", "XREAD BLOCK 0 STREAMS s $"]
)
def test_a_task_that_a_worker_has_read_is_not_repeated(cache: RelayedCache, then: str) -> None:
    primary = cache.connect_directly("ams")
    primary.lpush("q", "task")
    with log_in(cache) as link:
        assert converse(link, "BRPOP q 0").endswith(b"task\r\n")
        if then == "leaves":
            link.close()
        elif then != "waits":
            send(link, then)
        until_blocking(primary.keys, "no copy is left", equals=[])


def test_a_worker_s_next_command_does_not_release_the_copy(cache: RelayedCache) -> None:
    """RQ reads the job first, and records it only then."""
    with log_in(cache) as link:
        replies = converse(link, "RPUSH q id", "BLPOP q 0", "HGETALL job", f"HLEN {COPIES}")
    assert replies.endswith(b":1\r\n")


def test_a_worker_that_left_behind_its_next_command_takes_no_task_for_good(cache: RelayedCache) -> None:
    primary = cache.connect_directly("ams")
    with log_in(cache) as link:
        send(link, "BRPOP q 0")
        wait_until_blocked(cache)
        send(link, "QUIT")
    primary.lpush("q", "task")
    until_blocking(lambda: all(row["user"] != names.QUEUE for row in primary.client_list()), "it has left")
    assert primary.exists("q", COPIES) == 1


async def test_before_a_planned_failover_the_copies_are_released_and_no_task_is_taken(cache: RelayedCache) -> None:
    admin = LocalCacheNode(cache.home / "ams").build_client(names.NODE)
    with cache.connect() as client:
        client.lpush("q", "first", "second")
        assert client.brpop("q") == (b"q", b"first")
        assert await admin.withhold_tasks("127.0.0.1") == 1
        cache.connect_directly("ams").persist(f"{COPIES}:withheld")
        assert client.brpop("q", 0.1) is None
        assert await admin.withhold_tasks("127.0.0.1") == 0
        assert client.brpop("q") == (b"q", b"second")


@pytest.mark.slow
def test_a_relay_releases_its_copies_before_it_stops(tmp_path: Path) -> None:
    with run_relayed_cache(tmp_path) as cache, cache.connect() as client:
        client.lpush("q", "task")
        client.brpop("q")
        cache.relay.terminate()
        assert cache.relay.wait(WAIT_S) == 0
        assert not cache.connect_directly("ams").exists(COPIES)


def fill_queue(client: redis.Redis, command: str = "LPUSH q") -> int:
    """Queue tasks as fast as possible, and return how many were taken."""
    count = 0
    while True:
        with client.pipeline(transaction=False) as pipeline:
            for _ in range(200):
                pipeline.execute_command(*command.split(), os.urandom(4000))
            replies = pipeline.execute(raise_on_error=False)
        refusals = [reply for reply in replies if isinstance(reply, Exception)]
        count += len(replies) - len(refusals)
        if refusals:
            assert all("explain FM857" in str(refusal) for refusal in refusals)
            return count


@pytest.mark.slow
def test_a_backlog_is_refused_only_with_the_alarm_and_leaves_room_for_the_workers(cache: RelayedCache) -> None:
    with cache.connect() as client:
        count = fill_queue(client)
        client.set_response_callback("INFO", bytes.decode)
        assert parse_server_info("ams", client.info()).is_full
        with client.pipeline() as transaction:
            transaction.hset("job", "data", 1)
            transaction.rpush("q", bytes(1 << 19))
            with pytest.raises(redis.OutOfMemoryError):
                transaction.execute()
        assert client.keys() == [b"q"]
        for number in range(count // 10):
            _, task = client.brpop("q")
            client.hset("unacked", number, task)
            client.hdel("unacked", number)
        assert client.lpush("q", "new") == count - count // 10 + 1


@pytest.mark.slow
@pytest.mark.parametrize("command", ["ZADD scheduled 1", "EVAL return(redis.call('LPUSH','q',ARGV[1])) 0"])
def test_other_ways_to_add_a_task_leave_room_too(cache: RelayedCache, command: str) -> None:
    with cache.connect() as client:
        fill_queue(client, command)
        memory = client.info("memory")
    assert names.FULL_ABOVE < (memory["used_memory"] - memory["mem_not_counted_for_evict"]) / memory["maxmemory"] < 0.97


@pytest.mark.slow
def test_a_worker_can_retry_a_task_while_new_ones_are_refused(cache: RelayedCache, cgroups: LabCgroups) -> None:
    if cgroups.root is None:
        pytest.skip("needs the right to create cgroups")
    url = urlsplit(cache.url)
    commands = f"AUTH {url.username} {url.password}\nLPUSH retries task\n"
    with cache.connect() as client:
        fill_queue(client)
        cache.connect_directly("ams").setrange("results", 100_000, "x")
    for prefix, reply in (([], "OOM the cache is nearly full"), (cgroups.command_prefix(WORKER), "1")):
        argv = [*prefix, "redis-cli", "-p", str(url.port)]
        assert subprocess.check_output(argv, input=commands, text=True, timeout=WAIT_S).startswith(f"OK\n{reply}")


@pytest.mark.slow
def test_a_worker_can_still_retry_after_a_deploy_has_moved_it(cache: RelayedCache, cgroups: LabCgroups) -> None:
    if cgroups.root is None:
        pytest.skip("needs the right to create cgroups")
    url = urlsplit(cache.url)
    with cache.connect() as client:
        fill_queue(client)
        cache.connect_directly("ams").setrange("results", 100_000, "x")
    unit = cgroups.root / worker_unit("replaced")
    unit.mkdir()
    argv = [*cgroups.command_prefix(unit.name), "redis-cli", "-p", str(url.port)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as worker:
        print(f"AUTH {url.username} {url.password}", file=worker.stdin)
        assert worker.stdout is not None
        assert worker.stdout.readline() == "OK\n"
        (cgroups.root / WORKER / "cgroup.procs").write_text(str(worker.pid))
        unit.rmdir()
        assert worker.communicate("LPUSH retries task\n", WAIT_S)[0] == "1\n"


@pytest.mark.slow
def test_no_task_is_handed_out_while_its_worker_could_not_record_it(cache: RelayedCache) -> None:
    primary = cache.connect_directly("ams")
    with cache.connect() as client:
        client.lpush("q", "task")
        primary.setrange("results", 16 << 20, "x")
        with pytest.raises(redis.OutOfMemoryError):
            client.lpush("other", 1)
        until_blocking(lambda: client.brpoplpush("q", "q", 0.01), "the relay knows", equals=None)
        assert primary.lrange("q", 0, -1) == [b"task"]
        primary.delete("results")
        assert client.brpop("q") == (b"q", b"task")
