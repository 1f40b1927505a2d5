"""The hosts: namespaces as the demo has them, with worse networks, and a disk for each node.

one-way      rules in the switch that drop only what goes to a host, or only what it sends
slow link    a token bucket on both ends of a host's cable (tc-tbf(8))
throttle     a program of the host in a group with a small part of one core
pause        the host's cgroup frozen: what a hypervisor does to a virtual machine
clock        a page that a preloaded library adds to the wall clock (`clock.c`)
disk         `disks.py`; power loss also loses what was not synced
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from chaos.clocks import Clocks
from chaos.cpu_throttle import Slow
from chaos.disks import Disks, thaw_all, unmount_all
from flightmode.demo.lab import namespace_lab
from flightmode.demo.lab.cgroup import LabCgroups, mount_point
from flightmode.demo.lab.cleanup_record import LabRunRecord
from flightmode.demo.lab.kill_processes import kill_until_none
from flightmode.demo.lab.namespace_lab import NamespaceLab, namespaces_of, pids_in_namespace
from flightmode.demo.lab.run_commands import run, run_in_thread
from flightmode.errors import RehearsalFailed

ONE_WAY = """
table bridge chaos {
  set deaf { type ifname; }
  set mute { type ifname; }
  chain forward {
    type filter hook forward priority 1; policy accept;
    oifname @deaf ether type != arp drop
    iifname @mute ether type != arp drop
  }
}
"""
KIND = "chaos"
"""The kind in the records of chaos runs."""
_FROZEN_S = 5.0


class ChaosLab(NamespaceLab):
    """The demo's lab with more faults.  Logs go to `logs`, not to the nodes' disks."""

    kind = KIND

    def __init__(self, names: Sequence[str], *, with_disks: Sequence[str], logs: Path) -> None:
        super().__init__(names)
        self._with_disks = tuple(with_disks)
        self._logs = logs

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        try:
            run(
                [*self._wiring.enter_namespace_argv(self._wiring.switch), "nft", "-f", "-"],
                stdin=ONE_WAY,
            )
            self.disks = Disks(self.scratch_dir, self._with_disks)
            self.clocks = Clocks.make(self.scratch_dir, self._names)
        except BaseException:
            self.close()
            raise
        self._one_way: set[tuple[str, str]] = set()
        self._slow: set[str] = set()
        self._throttled: dict[str, Slow] = {}
        self.environment: dict[str, dict[str, str]] = {name: {} for name in self._names}
        """The environment for each host's new processes."""
        self._logs.mkdir(parents=True, exist_ok=True)
        return self

    def close(self) -> None:
        if not self._record.kept:
            tear_down(self._record)

    async def spawn(
        self, host: str, argv: Sequence[str], *, log: Path, env: Mapping[str, str] | None = None
    ) -> asyncio.subprocess.Process:
        preload = self.clocks.environment(host) if self.clocks else {}
        whole = {**(env or {}), **preload, **self.environment[host]}
        return await super().spawn(host, argv, log=self.moved(host, log), env=whole)

    def moved(self, host: str, log: Path) -> Path:
        """Return where a process's log really is: off its host's disk, which can fail."""
        return self._logs / f"{host}-{log.name}"

    async def power_off(self, host: str) -> None:
        """Kill the host's processes, and drop what they wrote but did not sync."""
        await self.isolate_host(host)
        self._cgroups.kill_host(host)
        # A process that waits for a stalled disk cannot die before it goes on.
        await asyncio.to_thread(self.disks.thaw, host)
        await super().power_off(host)
        await asyncio.to_thread(self.disks.lose_power, host)

    async def power_on(self, host: str) -> None:
        await asyncio.to_thread(self.disks.mount, host)
        await super().power_on(host)

    # ---------------------------------------------------------------- the network

    async def heal_surely(self, host: str, pair: tuple[str, str]) -> None:
        """Undo cuts that nobody knows to be there: add each again, then take it away."""
        await self.isolate_host(host)
        await self.reconnect_host(host)
        await self.partition_hosts(*pair)
        await self.heal_partition(*pair)

    async def deafen(self, host: str) -> None:
        """Drop what goes to the host; what it sends arrives."""
        await self._set_one_way("deaf", host)

    async def mute(self, host: str) -> None:
        """Drop what the host sends; it hears everything."""
        await self._set_one_way("mute", host)

    async def heal_one_way(self, host: str) -> None:
        """Undo `deafen` and `mute`."""
        for kind in ("deaf", "mute"):
            if (kind, host) in self._one_way:
                await run_in_thread(self._one_way_rule("delete", kind, host))
                self._one_way.remove((kind, host))

    async def _set_one_way(self, kind: str, host: str) -> None:
        await run_in_thread(self._one_way_rule("add", kind, host))
        self._one_way.add((kind, host))

    def _one_way_rule(self, verb: str, kind: str, host: str) -> list[str]:
        element = f"{kind} {{ {self._wiring.switch_port_name(host)} }}"
        enter = self._wiring.enter_namespace_argv(self._wiring.switch)
        return [*enter, "nft", f"{verb} element bridge chaos {element}"]

    async def slow(self, host: str, kbit: int) -> None:
        """Limit the host's bandwidth in both directions, with a queue of half a second."""
        for argv in self._queues("add", host):
            await run_in_thread([*argv, "tbf", "rate", f"{kbit}kbit", "burst", "8kb", "latency", "500ms"])
        self._slow.add(host)

    async def heal_slow(self, host: str) -> None:
        """Undo `slow`."""
        if host in self._slow:
            self._slow.remove(host)
            for argv in self._queues("del", host):
                await run_in_thread(argv)

    def _queues(self, verb: str, host: str) -> list[list[str]]:
        ends = (
            (self._wiring.switch, self._wiring.switch_port_name(host)),
            (self._wiring.namespace_name(host), "eth0"),
        )
        return [
            [
                *self._wiring.enter_namespace_argv(namespace),
                "tc",
                "qdisc",
                verb,
                "dev",
                device,
                "root",
            ]
            for namespace, device in ends
        ]

    # ---------------------------------------------------------------- the virtual machine

    @staticmethod
    def pauses() -> bool:
        """Whether hosts can be paused here."""
        return mount_point() is not None

    async def pause(self, host: str) -> None:
        """Stop all processes of a host at once, without their noticing.  Raises RehearsalFailed."""
        if not self._freeze(host, "1"):
            raise RehearsalFailed("no cgroups here: a host cannot be paused")
        events = self._group(host) / "cgroup.events"
        until_s = time.monotonic() + _FROZEN_S
        while "frozen 1" not in events.read_text():
            if time.monotonic() > until_s:
                raise RehearsalFailed(f"{host} did not freeze within {_FROZEN_S:.0f} s")
            await asyncio.sleep(0.005)

    async def resume(self, host: str) -> None:
        """Undo `pause`."""
        self._freeze(host, "0")

    @staticmethod
    def throttles() -> bool:
        """Whether a program can be given a part of a core here."""
        return Slow.missing() is None

    def throttle(self, host: str, pid: int, cores: float) -> None:
        """Limit the process and its descendants to a fraction of one core."""
        self._throttled[host] = slow = Slow(_throttle_of(self._record, host), cores)
        slow.begin()
        slow.hold(pid)

    def heal_throttle(self, host: str) -> None:
        """Undo `throttle`."""
        if (slow := self._throttled.pop(host, None)) is not None:
            slow.end()

    def _group(self, host: str) -> Path:
        assert self._cgroups.root is not None
        return self._cgroups.root / host

    def _freeze(self, host: str, text: str) -> bool:
        if self._cgroups.root is None or not (path := self._group(host) / "cgroup.freeze").exists():
            return False
        path.write_text(text)
        return True


def _throttle_of(record: LabRunRecord, host: str) -> str:
    return f"flightmode-{record.run_id}-{host}-slow"


def tear_down(record: LabRunRecord) -> None:
    """Remove a run: its programs, then its disks, then all that a lab of the demo has.

    Needs nothing but the record, and may be repeated.
    """
    # A program that waits for a stalled disk cannot end, and a disk that is used cannot go.
    thaw_all(record.scratch_dir)
    cgroups = LabCgroups(record.run_id, record.hosts)
    for host in record.hosts:
        cgroups.kill_host(host)
    for namespace in namespaces_of(record.run_id):
        if not namespace.endswith("-switch"):
            kill_until_none(partial(pids_in_namespace, namespace))
    if ChaosLab.throttles():
        for host in record.hosts:
            Slow(_throttle_of(record, host), 1.0).end()
    unmount_all(record.scratch_dir)
    namespace_lab.tear_down(record)
