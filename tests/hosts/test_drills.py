"""Drills on hosts with systemd: each fault is real, and heals itself whatever is killed.

The database nodes also run the site, with its proxy and its entry.  A node's fault must spare them.
"""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from shlex import quote

import pytest

from flightmode.model.drills.drill_fault import NODE_RUNNER, fault_runner_socket
from hosts.commands import HostsFailed
from hosts.prebuilt import copy_library
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage
from tests.hosts.machines import NODES, Founder, missing
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, Shop, new_shop
from tests.integration.object_storage import ObjectStorage
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PID_OF = "systemctl show --property=MainPID --value"
BYSTANDERS = f"{PID_OF} shop flightmode-proxy flightmode-haproxy flightmode-entry"
IS_CUT = "nft list set inet flightmode_fault cut | grep -q expires"
NO_RULES = "! nft list tables | grep flightmode_fault"
IS_DOWN = f"{IS_CUT} && ! pgrep -x etcd && ! pgrep -x postgres"
ASKS = """import socket, sys
link = socket.socket(socket.AF_UNIX)
link.connect(sys.argv[1])
link.sendall(sys.argv[2].encode() + b"\\n")
print(link.makefile().readline())
"""


def orders(me: Founder, node: str, user: str, **request: object) -> object:
    """Send one request to the node's runner as that user, and return the answer."""
    words = " ".join(map(quote, (ASKS, fault_runner_socket(NODE_RUNNER), json.dumps(request))))
    return json.loads(me.hosts.ssh(node, f"runuser -u {user} -- /usr/bin/python3 -c {words}"))


def signals_the_runner(me: Founder, node: str, name: str) -> None:
    me.hosts.ssh(node, f"systemctl kill --kill-who=main --signal={name} '{NODE_RUNNER}@*'")


def a_site_runs(site: Shop, storage: ObjectStorage) -> None:
    me = site.me
    words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={me.hosts.key}"]
    assert me.types("init", str(me.home), *words).status == 0
    backs_up(me, storage)
    knows_storage(me, storage)
    site.describes()
    (me.home / "secrets" / "dns").touch(0o600)
    (me.home / "secrets" / "dns").write_text(site.knot.secret)
    copy_library(me.hosts)
    me.does("provision")
    site.deploys()
    me.does("entry", "--wait")


def every_way_back_holds(me: Founder) -> None:
    """These faults would last five minutes, which is longer than any wait here."""
    with pytest.raises(HostsFailed, match="PermissionError"):
        orders(me, "ams", "flightmode-entry", do="look")
    long = {"do": "make", "fault": "witness", "seconds": 300}
    assert orders(me, "wit", "flightmode", **long, id="killed") == {"made": True}
    # A runner that only looks must undo nothing when it ends.
    assert "is still on" in str(orders(me, "wit", "flightmode", do="look"))
    me.hosts.ssh("wit", f"sleep 2; {IS_DOWN}")
    signals_the_runner(me, "wit", "KILL")
    me.hosts.until_true("wit", NO_RULES, within_s=GENEROUS_S)
    me.until_whole(GENEROUS_S)
    assert orders(me, "wit", "flightmode", **long, id="killed") == {"made": False}

    short = {**long, "seconds": 8}
    assert orders(me, "wit", "flightmode", **short, id="hung") == {"made": True}
    signals_the_runner(me, "wit", "STOP")
    me.hosts.until_true("wit", f"! {IS_CUT}", within_s=GENEROUS_S)
    me.hosts.ssh("wit", f"systemctl stop 'flightmode-fault*@*' && {NO_RULES}")
    me.until_whole(GENEROUS_S)


def until_the_guard_agrees(me: Founder, kind: str) -> None:
    """Without --yes and without a terminal, the command only announces the drill, or refuses."""
    until_blocking(
        lambda: me.types("drill", kind, "--config", str(me.toml)).out,
        f"the guard agrees to the drill {kind}",
        150,
        holds=lambda said: "Ctrl-C aborts" in said,
    )


@contextmanager
def spared(me: Founder) -> Iterator[None]:
    """Assert that the block leaves no rule behind, and restarts nothing of the site."""
    before = [me.hosts.ssh(name, BYSTANDERS) for name in ENTRIES]
    yield
    assert [me.hosts.ssh(name, BYSTANDERS) for name in ENTRIES] == before
    for name in NODES:
        me.hosts.ssh(name, NO_RULES)


def a_killed_command_changes_nothing(me: Founder) -> None:
    until_the_guard_agrees(me, "host")
    target = me.primary
    argv = [*me.program, "drill", "host", "--yes", "--config", str(me.toml)]
    with spared(me), subprocess.Popen(argv, env=me.environment, cwd="/") as command:
        try:
            me.hosts.until_true(target, IS_DOWN, within_s=GENEROUS_S)
        finally:
            command.kill()
        assert command.wait() == -signal.SIGKILL
        last = until_blocking(lambda: (me.asks("drill") or {}).get("last", {}).get("host"), "the verdict", 300)
    assert (last["verdict"], last["figures"]["rows_lost"]) == ("passed", 0), last
    assert me.primary != target
    journal = me.hosts.ssh(target, "journalctl --identifier=systemd --output=cat")
    for name in ("steward", "agent", "fence", "etcd", "wal-sender"):
        assert f"flightmode-{name}.service: Main process exited, code=killed, status=9" in journal


def a_cut_link_heals(me: Founder) -> None:
    until_the_guard_agrees(me, "link")
    target, etcd = me.primary, f"{PID_OF} flightmode-etcd"
    before = me.hosts.ssh(target, etcd)
    with spared(me):
        me.does("drill", "link", "--yes")
    assert me.primary != target
    assert me.hosts.ssh(target, etcd) == before


def a_killed_entry_returns(me: Founder) -> None:
    def haproxies() -> set[str]:
        return {name + me.hosts.ssh(name, f"{PID_OF} flightmode-haproxy") for name in ENTRIES}

    until_the_guard_agrees(me, "entry")
    before = haproxies()
    me.does("drill", "entry", "--yes")
    assert len(haproxies() - before) == 1
    me.until_whole()


def test_every_fault_heals_itself() -> None:
    with new_shop() as site, ObjectStorage(site.me.hosts.entrance, STORAGE) as storage:
        me = site.me
        a_site_runs(site, storage)
        every_way_back_holds(me)
        a_killed_command_changes_nothing(me)
        a_cut_link_heals(me)
        a_killed_entry_returns(me)
        until_the_guard_agrees(me, "primary")
        me.does("drill", "primary", "--yes")
