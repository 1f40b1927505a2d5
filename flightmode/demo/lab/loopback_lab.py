"""Lab hosts as loopback addresses, for users without root.

Each host has an address in 127.0.0.0/8, which Linux serves without any setup.  Its processes are
recognized by a mark in their environment.  This lab can simulate a power loss, but no partition.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Self

from flightmode.demo.lab.cleanup_record import MARK, LabRunRecord
from flightmode.demo.lab.kill_processes import find_marked_pids, kill_until_none
from flightmode.demo.lab.lab_interface import LabHost
from flightmode.demo.lab.spawn import reap_processes, spawn
from flightmode.errors import RehearsalFailed


class LoopbackLab:
    """A lab without root and without partitions (see the port, `lab.Lab`)."""

    partitions = False

    def __init__(self, names: Sequence[str]) -> None:
        self._names = tuple(names)
        self._spawned: list[asyncio.subprocess.Process] = []

    @property
    def hosts(self) -> Mapping[str, LabHost]:
        return MappingProxyType(self._hosts)

    @property
    def scratch_dir(self) -> Path:
        return self._record.scratch_dir

    async def __aenter__(self) -> Self:
        self._assign_addresses(LabRunRecord.claim_free_number("loopback"))
        return self

    @classmethod
    def from_record(cls, record: LabRunRecord) -> Self:
        """The lab that another process has opened."""
        lab = cls(record.hosts)
        lab._assign_addresses(record)
        return lab

    def _assign_addresses(self, record: LabRunRecord) -> None:
        self._record, number = record, record.number
        # 127.0 is left alone: other programs of this machine listen there.
        net = f"127.{18 + number // 256}.{number % 256}"
        self._hosts = {name: LabHost(name, f"{net}.{1 + at}") for at, name in enumerate(self._names)}

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if not self._record.kept:
            await reap_processes(self._spawned)

    def command_prefix(self, host: str) -> list[str]:
        return ["env", f"{MARK}={self._record.run_id}/{host}"]

    async def spawn(
        self, host: str, argv: Sequence[str], *, log: Path, env: Mapping[str, str] | None = None
    ) -> asyncio.subprocess.Process:
        process = await spawn([*self.command_prefix(host), *argv], log=log, env=env)
        self._spawned.append(process)
        return process

    async def isolate_host(self, host: str) -> None:
        raise no_partitions_error()

    async def reconnect_host(self, host: str) -> None:
        raise no_partitions_error()

    async def partition_hosts(self, one: str, other: str) -> None:
        raise no_partitions_error()

    async def heal_partition(self, one: str, other: str) -> None:
        raise no_partitions_error()

    async def power_off(self, host: str) -> None:
        mark = f"{MARK}={self._record.run_id}/{host}\0"
        await asyncio.to_thread(kill_until_none, partial(find_marked_pids, mark))

    async def power_on(self, host: str) -> None:
        """Nothing to do: there is no cable to plug in."""

    def keep_after_exit(self) -> None:
        self._record.kept = True
        self._record.save()

    def close(self) -> None:
        if not self._record.kept:
            tear_down(self._record)


def no_partitions_error() -> RehearsalFailed:
    """Build the error for every attempt to cut or heal the network."""
    return RehearsalFailed("a lab on loopback has no cables to cut", hint="sudo flightmode demo")


def tear_down(record: LabRunRecord) -> None:
    """Kill what a run started and all that descends from it, and remove its files."""
    kill_until_none(partial(find_marked_pids, f"{MARK}={record.run_id}/"))
    record.erase()
