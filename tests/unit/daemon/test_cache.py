"""What starts, stops and restarts the cache's processes, against scripted answers."""

import asyncio
import os
import subprocess
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.daemon import cache
from flightmode.model.cache import SERVER, CacheObservation, CacheServerState, CacheSettings
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.pki import CertificateAuthority
from flightmode.store import codec
from tests.unit.caches import AMS, CACHE, FRA, PRIMARY, REPLICA, WHOLE, seen


@dataclass
class Node:
    """A node whose looks get the `answers` in turn, and then the last one again."""

    home: Path
    answers: list[CacheObservation] = field(default_factory=list)
    sent: list[tuple[str, str]] = field(default_factory=list)
    offsets: list[int | None] = field(default_factory=list)
    """The replica's next answers.  After them, it has the primary's offset of 10."""
    programs: Mock = field(default_factory=Mock)

    def run(self, verb: str, me: str, *answers: CacheObservation) -> cache.LocalCacheNode:
        passwords = tuple((each, "x") for each in ("node", "sentinel", "watcher"))
        settings = CacheSettings(me, "/bin/redis", CACHE, passwords, *[str(self.home / "own")] * 2)
        (self.home / "settings.json").write_bytes(codec.dump(settings))
        self.answers[:] = answers
        cache.VERBS[verb](local := cache.LocalCacheNode(self.home))
        return local

    async def read_offset(self, host: str, *, follows: str) -> int | None:
        return self.offsets.pop(0) if follows and self.offsets else 10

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
    monkeypatch.setattr(CacheAdminClient, "read_offset", made.read_offset)
    monkeypatch.setattr(cache, "_POLL_S", 0)
    monkeypatch.setattr(os, "execv", made.programs.execv)
    monkeypatch.setattr(subprocess, "run", made.programs.run)
    return made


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
    assert [text for _, text in node.sent] == [
        "CLIENT PAUSE 30000 WRITE",
        "SENTINEL FAILOVER cache",
    ]
    assert len(node.answers) == 1


def test_a_primary_waits_for_its_replica_before_and_during_the_pause(node: Node) -> None:
    node.offsets = [None, 9, 10, 9, None, 10]
    node.run("hand-over", AMS, WHOLE, seen(names=(FRA,) * 3))
    assert (node.offsets, node.sent[-1][1]) == ([], "SENTINEL FAILOVER cache")


@pytest.mark.parametrize("verb", ["hand-over", "restart-server"])
@pytest.mark.parametrize("offset", [9, None])
def test_a_replica_that_stays_behind_does_not_take_over(
    node: Node, monkeypatch: pytest.MonkeyPatch, verb: str, offset: int | None
) -> None:
    monkeypatch.setattr(asyncio, "create_subprocess_exec", AsyncMock(side_effect=AssertionError))
    for limit in ("_CATCHES_UP_S", "_DRAINS_S"):
        monkeypatch.setattr(cache, limit, -1)
    node.offsets = [offset] * 2
    with pytest.raises(OSError, match=r"lose .*writes"):
        node.run(verb, AMS, WHOLE)
    assert not [text for _, text in node.sent if "FAILOVER" in text]


def test_a_restart_waits_for_what_worked_before(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    systemctl = AsyncMock(return_value=Mock(wait=AsyncMock(return_value=0)))
    monkeypatch.setattr(asyncio, "create_subprocess_exec", systemctl)
    monkeypatch.setattr(cache, "_BACK_S", -1)
    node.run("restart-replica", AMS, WHOLE)
    systemctl.assert_not_called()
    node.run("restart-server", AMS, seen(PRIMARY))
    systemctl.assert_called_once_with("systemctl", "restart", SERVER)
    with pytest.raises(TimeoutError, match=f"lacks the server on {FRA}"):
        node.run("restart-replica", FRA, WHOLE, seen(PRIMARY))
    with pytest.raises(TimeoutError, match="lacks the Sentinel on"):
        node.run("restart-sentinel", FRA, WHOLE, seen(PRIMARY, REPLICA, names=(AMS, AMS)))
