"""The interface to a lab: hosts that can be started, cut off and switched off.

`NamespaceLab` needs root, and gives each host a network namespace and a cgroup.
`LoopbackLab` works for any user, with addresses 127.x.y.z, but has no partitions.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Protocol, Self


@dataclass(frozen=True, slots=True)
class LabHost:
    """A machine of the lab: its name, and the IPv4 address that the others know it by."""

    name: str
    address: str


class Lab(Protocol):
    """Hosts on one machine.  Opened with `async with`; leaving it removes every trace.

    All verbs may be repeated.  They raise RehearsalFailed when the machine refuses.
    """

    @property
    def hosts(self) -> Mapping[str, LabHost]:
        """The hosts by name."""
        ...

    @property
    def scratch_dir(self) -> Path:
        """An empty directory of this run, that every user of the machine may enter."""
        ...

    @property
    def partitions(self) -> bool:
        """Whether this lab supports partitions.  If not, the methods for them raise."""
        ...

    def command_prefix(self, host: str) -> list[str]:
        """What to put before a command's argv, so that it runs on `host` and belongs to it."""
        ...

    async def spawn(
        self, host: str, argv: Sequence[str], *, log: Path, env: Mapping[str, str] | None = None
    ) -> asyncio.subprocess.Process:
        """Start a program on `host`, in a session of its own, its output appended to `log`."""
        ...

    async def isolate_host(self, host: str) -> None:
        """Silently drop all packets from and to `host`, in both directions at once."""
        ...

    async def reconnect_host(self, host: str) -> None:
        """Undo `isolate_host`."""
        ...

    async def partition_hosts(self, one: str, other: str) -> None:
        """Drop all packets between two hosts, both ways at one instant."""
        ...

    async def heal_partition(self, one: str, other: str) -> None:
        """Undo `partition_hosts`."""
        ...

    async def power_off(self, host: str) -> None:
        """Switch `host` off: its cable falls silent, then everything on it dies at once.

        The disk stays as it was.  Nothing is left of the host's processes when this returns.
        """
        ...

    async def power_on(self, host: str) -> None:
        """Give `host` its cable back.  Its programs have to be started again."""
        ...

    def keep_after_exit(self) -> None:
        """Leave everything as it is at the end; `flightmode demo --remove` removes it later."""
        ...

    def close(self) -> None:
        """Kill and remove whatever this run made.  Never raises for what is already gone."""
        ...

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...
