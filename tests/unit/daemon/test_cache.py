"""What starts, stops and restarts the cache's processes, against scripted answers."""

import asyncio
import os
import subprocess
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.daemon import cache
from flightmode.model.app.cache import SERVER, CacheObservation, CacheServerState, CacheSettings
from flightmode.parts.cache import hand_over, local_node
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.pki import CertificateAuthority
from flightmode.store import codec
from tests.unit.caches import AMS, CACHE, FRA, PRIMARY, REPLICA, THREE_SERVERS, WHOLE, WIT, seen
from tests.wait import NEVER_S

PAUSE = "CLIENT PAUSE 30000 WRITE"
SWAPPED = seen(CacheServerState(FRA), replace(REPLICA, host=AMS, follows=FRA), names=(FRA,) * 3, candidates=(AMS,))


@dataclass
class Node:
    """A node whose looks get the `answers` in turn, and then the last one again."""

    home: Path
    answers: list[CacheObservation] = field(default_factory=list)
    sent: list[tuple[str, str]] = field(default_factory=list)
    offsets: list[int | None] = field(default_factory=list)
    """The replica's next answers.  After them, it has the primary's offset: 10, and 11 once it is paused."""
    programs: Mock = field(default_factory=Mock)
    systemctl: Mock = field(default_factory=lambda: AsyncMock(return_value=Mock(wait=AsyncMock(return_value=0))))

    def run(self, verb: str, me: str, *answers: CacheObservation) -> cache.LocalCacheNode:
        passwords = tuple((each, "x") for each in ("node", "sentinel", "watcher"))
        settings = CacheSettings(me, "/bin/redis", CACHE, passwords, *[str(self.home / "own")] * 2)
        (self.home / "settings.json").write_bytes(codec.dump(settings))
        self.answers[:] = answers
        cache.VERBS[verb](local := cache.LocalCacheNode(self.home))
        return local

    async def read_offset(self, host: str, *, follows: str) -> int | None:
        return self.offsets.pop(0) if follows and self.offsets else 10 + ((AMS, PAUSE) in self.sent)

    def next(self) -> CacheObservation:
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    made, leaf = Node(tmp_path), CertificateAuthority.create("x").issue_peer("x", ())
    leaf.save(tmp_path / "tls", "client")
    (tmp_path / "tls/peer.pem").write_bytes(leaf.certificate + leaf.key)
    (tmp_path / "own/redis/appendonlydir").mkdir(parents=True)
    for name in ("server.conf", "sentinel.conf"):
        (tmp_path / name).write_text("port 0\n")
    ask = AsyncMock(side_effect=lambda host, _, command: made.sent.append((host, command)))
    monkeypatch.setattr(CacheAdminClient, "send_commands", ask)
    monkeypatch.setattr(CacheAdminClient, "observe_all", AsyncMock(side_effect=made.next))
    monkeypatch.setattr(
        CacheAdminClient,
        "observe_server",
        AsyncMock(side_effect=lambda at: made.next().find_server(at)),
    )
    monkeypatch.setattr(CacheAdminClient, "withhold_tasks", AsyncMock(return_value=0))
    monkeypatch.setattr(CacheAdminClient, "read_offset", made.read_offset)
    for module in (cache, hand_over, local_node):
        monkeypatch.setattr(module, "POLL_S", 0)
    monkeypatch.setattr(os, "execv", made.programs.execv)
    monkeypatch.setattr(subprocess, "run", made.programs.run)
    monkeypatch.setattr(asyncio, "create_subprocess_exec", made.systemctl)
    return made


@pytest.fixture
def hasty(node: Node, monkeypatch: pytest.MonkeyPatch) -> Node:
    """A node that gives up after one look."""
    for limit in ("_CATCHES_UP_S", "_DRAINS_S", "_HANDS_OVER_S", "_REJOINS_S", "_COPIES_S"):
        monkeypatch.setattr(hand_over, limit, -1)
    return node


def test_an_empty_server_waits_and_then_starts_as_a_replica_without_priority(node: Node) -> None:
    node.run("server", AMS, seen(CacheServerState(FRA, follows=AMS)), seen(names=(FRA,) * 3))
    copy = node.home / "own/server.conf"
    assert copy.read_text().endswith(f"replica-priority 0\nreplicaof {FRA} 6380\n")
    node.programs.execv.assert_called_once_with("/bin/redis", ["/bin/redis", str(copy)])
    started = [call.args[0][-2] for call in node.programs.run.call_args_list]
    assert started == [
        "flightmode.daemon.cache_evictor",
        "admit",
    ]
    assert node.programs.run.call_args_list[0].args[0][2:6] == cache.build_respawn_argv(os.getpid())


@pytest.mark.slow
def test_a_killed_evictor_starts_again_and_ends_with_its_server() -> None:
    dies = ["sh", "-c", "echo started; kill -9 $$"]
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as server:
        loop = subprocess.Popen([*cache.build_respawn_argv(server.pid), *dies], stdout=subprocess.PIPE)
        assert loop.stdout is not None
        starts = [loop.stdout.readline(), loop.stdout.readline()]
    loop.communicate(timeout=10)
    assert starts == [b"started\n"] * 2


def test_a_sentinel_starts_from_what_it_last_wrote(node: Node) -> None:
    node.run("sentinel", AMS, seen(names=(FRA,), epoch=2))
    node.run("sentinel", AMS, seen(names=()))
    assert f"monitor cache {FRA} " in (node.home / "own/sentinel.conf").read_text()
    assert node.programs.execv.call_args.args[1][-1] == "--sentinel"


def test_a_replica_gets_its_priority_once_it_has_the_data(node: Node) -> None:
    copying = seen(replace(REPLICA, is_synced=False))
    local = node.run("admit", FRA, seen(), copying, copying, WHOLE)
    assert (node.answers, node.sent) == ([WHOLE], [(FRA, "CONFIG SET replica-priority 100")])
    assert local.complete.exists()


def test_only_a_primary_with_a_replica_hands_over_and_it_pauses_writes_first(node: Node) -> None:
    node.run("hand-over", FRA, WHOLE)
    node.run("hand-over", AMS, seen(PRIMARY))
    assert node.sent == []
    node.run("hand-over", AMS, WHOLE, WHOLE, WHOLE, seen(names=(FRA,) * 3))
    assert [text for _, text in node.sent] == [PAUSE, "SENTINEL FAILOVER cache"]
    assert len(node.answers) == 1


def test_a_primary_waits_for_its_replica_before_and_during_the_pause(node: Node) -> None:
    node.offsets = [None, 9, 10, 10, None, 11]
    node.run("hand-over", AMS, WHOLE, seen(names=(FRA,) * 3))
    assert (node.offsets, node.sent[-1][1]) == ([], "SENTINEL FAILOVER cache")


def test_a_primary_pauses_as_soon_as_the_copies_of_taken_tasks_are_released(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_counts = [2, 1, 0]

    def count_copies(_host: str) -> int:
        assert node.sent == []
        return copy_counts.pop(0)

    monkeypatch.setattr(CacheAdminClient, "withhold_tasks", AsyncMock(side_effect=count_copies))
    monkeypatch.setattr(hand_over, "_RELEASES_S", NEVER_S)
    node.run("hand-over", AMS, WHOLE, seen(names=(FRA,) * 3))
    assert (copy_counts, node.sent[0]) == ([], (AMS, PAUSE))


@pytest.mark.parametrize("offset", [9, None])
@pytest.mark.parametrize(
    ("verb", "before_pause", "sent"),
    [
        ("hand-over", [], []),
        ("hand-over", [10], [PAUSE]),
        ("restart-server", [], ["CLIENT UNPAUSE"]),
        ("restart-server", [10], [PAUSE, "CLIENT UNPAUSE"]),
    ],
)
def test_a_replica_that_stays_behind_does_not_take_over(
    hasty: Node, verb: str, before_pause: list[int], sent: list[str], offset: int | None
) -> None:
    hasty.offsets = [*before_pause, *[offset] * 9]
    with pytest.raises(OSError, match=f"{FRA} lags, so a stop may lose writes"):
        hasty.run(verb, AMS, WHOLE)
    assert [text for _, text in hasty.sent] == sent
    hasty.systemctl.assert_not_called()


def test_each_of_two_replicas_must_catch_up(hasty: Node) -> None:
    both = replace(seen(PRIMARY, REPLICA, replace(REPLICA, host=WIT), candidates=(FRA, WIT)), cache=THREE_SERVERS)
    hasty.offsets = [10, 10, 11, *[10] * 9]
    with pytest.raises(OSError, match=f"replica on {WIT} lags"):
        hasty.run("hand-over", AMS, both)
    assert hasty.sent == [(AMS, PAUSE)]


def test_a_stop_asks_for_no_failover_that_could_pick_a_stale_third_server(node: Node) -> None:
    node.run("hand-over", AMS, replace(WHOLE, cache=THREE_SERVERS))
    assert node.sent == [(AMS, PAUSE)]


@pytest.mark.parametrize(
    ("answer", "lacks", "sent"),
    [
        (seen(PRIMARY, candidates=()), "a working replica on fra", []),
        (seen(PRIMARY, replace(REPLICA, is_synced=False), candidates=()), "a working replica on fra", []),
        (WHOLE, "a new primary", [PAUSE, "SENTINEL FAILOVER cache"]),
    ],
    ids=["out of reach", "stale", "no failover"],
)
@pytest.mark.parametrize("verb", ["restart-server", "step-down"])
def test_a_primary_that_cannot_hand_over_is_not_restarted(
    hasty: Node, verb: str, answer: CacheObservation, lacks: str, sent: list[str]
) -> None:
    with pytest.raises(OSError, match=f"lacks {lacks}. The cache's primary was not stopped"):
        hasty.run(verb, AMS, answer)
    assert [text for _, text in hasty.sent] == sent
    hasty.systemctl.assert_not_called()


def test_a_restart_waits_for_a_missing_replica_and_hands_over(node: Node) -> None:
    node.run("restart-server", AMS, seen(PRIMARY), seen(PRIMARY), WHOLE, SWAPPED)
    assert [text for _, text in node.sent] == [PAUSE, "SENTINEL FAILOVER cache"]
    node.systemctl.assert_called_once()


def test_only_a_primary_steps_down(node: Node) -> None:
    node.run("step-down", FRA, WHOLE)
    node.systemctl.assert_not_called()
    node.run("step-down", AMS, WHOLE, SWAPPED)
    assert [text for _, text in node.sent] == [PAUSE, "SENTINEL FAILOVER cache"]
    node.systemctl.assert_called_once_with("systemctl", "restart", SERVER)


def test_a_restart_waits_for_what_worked_before(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "_BACK_S", -1)
    node.run("restart-replica", AMS, WHOLE)
    node.systemctl.assert_not_called()
    node.run("restart-server", FRA, seen(PRIMARY))
    node.systemctl.assert_called_once_with("systemctl", "restart", SERVER)
    with pytest.raises(TimeoutError, match=f"lacks the server on {FRA}"):
        node.run("restart-replica", FRA, WHOLE, seen(PRIMARY))
    with pytest.raises(TimeoutError, match="lacks the Sentinel on"):
        node.run("restart-sentinel", FRA, WHOLE, seen(PRIMARY, REPLICA, names=(AMS, AMS)))
