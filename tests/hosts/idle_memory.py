"""Measures the memory of Flightmode's own processes on a host."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from flightmode.model.app import cache
from flightmode.model.hosts.host_process_releases import RELEASES
from tests.hosts.machines import Founder

_LIST = f"""for process in /proc/[0-9]*; do
    tr '\\0' ' ' < $process/cmdline | grep -q '^{RELEASES}/' || grep -q {cache.PROXY} $process/cgroup || continue
    echo $(grep -o 'flightmode-[a-z-]*[.]service' $process/cgroup | head -n 1) \\
        $(awk '/^Pss:|^Pss_Anon:/ {{ print $2 }}' $process/smaps_rollup)
done 2>/dev/null; true"""


@dataclass(frozen=True, slots=True)
class UnitMemory:
    """The sum over a unit's processes, in MB."""

    pss: float = 0.0
    anonymous: float = 0.0
    """The part of `pss` that no file backs.  The rest varies with what the lab's hosts share."""


Memory = Mapping[str, UnitMemory]
"""By unit."""


def measure_memory(me: Founder, machine: str) -> Memory:
    """Return the memory of each unit that runs a program of Flightmode.  The cache's address counts in any release."""
    units: dict[str, UnitMemory] = {}
    for line in me.hosts.ssh(machine, _LIST).splitlines():
        # A process may end while it is read.
        with suppress(ValueError):
            unit, pss_kb, anonymous_kb = line.split()
            name = unit.removeprefix("flightmode-").removesuffix(".service")
            before = units.get(name, UnitMemory())
            units[name] = UnitMemory(before.pss + int(pss_kb) / 1024, before.anonymous + int(anonymous_kb) / 1024)
    return units


def describe_memory(units: Memory) -> str:
    """Return the sums, and each unit's anonymous memory."""
    pss = sum(unit.pss for unit in units.values())
    anonymous = sum(unit.anonymous for unit in units.values())
    listed = ", ".join(f"{name} {unit.anonymous:.1f}" for name, unit in sorted(units.items()))
    return f"PSS {pss:.1f} MB, of which {anonymous:.1f} MB are anonymous ({listed})"
