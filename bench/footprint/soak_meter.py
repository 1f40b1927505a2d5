"""Measures what the processes of `soak.py` hold, and compares two such samples."""

import asyncio
import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path

import psutil

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import DATABASES, NODES
from flightmode.store.etcd_members import EtcdHealth

_LOOKS = 5
_MORE_MB, _MORE_SHARE, _MORE_DESCRIPTORS = 5.0, 0.2, 20
_FILLS_UP = ("etcd", "PostgreSQL", "Redis")
"""Their own settings bound their memory, and they may take hours to reach that bound."""
_SHOWN_MB = 0.05


@dataclass(frozen=True, slots=True)
class ProcessUse:
    """What a process holds, with its children."""

    processes: float
    own_mb: float
    """Anonymous PSS, which does not depend on what else runs."""
    descriptors: float
    threads: float
    deleted_mb: float
    """Open files without a name.  No directory shows them."""


@dataclass(frozen=True, slots=True)
class SoakSample:
    """Everything at one moment."""

    minutes: float
    processes: Mapping[str, ProcessUse]
    disk_mb: Mapping[str, float]


async def take_sample(cluster: DemoCluster, pids: Mapping[str, int], minutes: float) -> SoakSample:
    """Keep the least of a few looks, which leaves out short work.  Raises if one of `pids` has ended."""
    pids = {**pids, **{f"{name} PostgreSQL": cluster.postmaster_pid(name) for name in DATABASES}}
    looks = []
    for _ in range(_LOOKS):
        looks.append(await asyncio.to_thread(lambda: {name: _measure_family(name, pid) for name, pid in pids.items()}))
        await asyncio.sleep(1)
    least = {name: ProcessUse(*map(min, *(look[name] for look in looks), strict=True)) for name in pids}
    disk_mb = await asyncio.to_thread(_measure_files, cluster.lab.scratch_dir)
    for name, health in zip(NODES, (await cluster.etcd_members.health()).values(), strict=True):
        if not isinstance(health, EtcdHealth):
            raise health
        disk_mb |= {
            f"etcd's database on {name}": health.db_bytes / 1e6,
            f"etcd's database on {name}, in use": health.db_in_use_bytes / 1e6,
        }
    return SoakSample(minutes, least, disk_mb)


def _measure_family(name: str, pid: int) -> list[float]:
    """Count the children that run the same program.  A steward's children come and go with its duties."""
    parent = psutil.Process(pid)
    found = [_measure_process(parent)]
    for child in () if name.endswith(("agent", "steward")) else parent.children():
        with suppress(psutil.Error, OSError, IndexError):  # It has just ended.
            found += [_measure_process(child)] if child.exe() == parent.exe() else []
    return [sum(each) for each in zip(*found, strict=True)]


def _measure_process(process: psutil.Process) -> tuple[float, ...]:
    home, deleted = Path(f"/proc/{process.pid}"), 0
    own_kb = int((home / "smaps_rollup").read_text().partition("Pss_Anon:")[2].split()[0])
    for link in (home / "fd").iterdir():
        with suppress(FileNotFoundError):
            deleted += 0 if (stat := link.stat()).st_nlink else stat.st_blocks * 512
    return 1, own_kb * 1024 / 1e6, process.num_fds(), process.num_threads(), deleted / 1e6


def _measure_files(room: Path) -> dict[str, float]:
    """Sum the files by the directory or log of the process that writes them."""
    found = Counter[str]()
    for directory, _, names in os.walk(room):
        for path in (Path(directory, name) for name in names):
            parts = path.relative_to(room).parts
            depth = 4 if parts[2:3] == ("state",) or parts[3:4] == ("pg_wal",) else 3
            with suppress(FileNotFoundError):
                found["/".join(parts[:depth]).removeprefix("cluster/")] += path.lstat().st_blocks * 512
    return {name: size / 1e6 for name, size in found.items()}


def format_tables(samples: Sequence[SoakSample]) -> Iterator[str]:
    """Yield the lines of two tables.  Each cell has one figure for each sample."""
    yield f"\nAfter {' / '.join(f'{each.minutes:g}' for each in samples)} minutes:\n"
    yield "| what | processes | own memory, MB | descriptors | threads | deleted files, MB |\n|---" + "|---:" * 5 + "|"
    for name in sorted(samples[0].processes):
        columns = zip(*(astuple(each.processes[name]) for each in samples), strict=True)
        yield f"| {name} | {' | '.join(' / '.join(f'{round(x, 1):g}' for x in each) for each in columns)} |"
    yield "\n| on disk | MB |\n|---|---:|"
    for name in sorted({name for each in samples for name, mb in each.disk_mb.items() if mb >= _SHOWN_MB}):
        yield f"| {name} | {' / '.join(f'{each.disk_mb.get(name, 0):.1f}' for each in samples)} |"


def list_growth(first: SoakSample, last: SoakSample) -> Iterator[str]:
    """Yield what looks like a leak.  PostgreSQL's figures follow the number of its clients."""
    for name, before in first.processes.items():
        after = last.processes[name]
        if not name.endswith(_FILLS_UP) and after.own_mb - before.own_mb > max(_MORE_MB, _MORE_SHARE * before.own_mb):
            yield f"{name}: memory grew from {before.own_mb:.0f} to {after.own_mb:.0f} MB"
        if after.descriptors / after.processes - before.descriptors / before.processes > _MORE_DESCRIPTORS:
            yield f"{name}: descriptors grew from {before.descriptors:.0f} to {after.descriptors:.0f}"
