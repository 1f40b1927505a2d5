"""A lab whose database nodes can run short of memory.  The limits hold only for the lab's processes.

It makes no swap.  Where the machine has some, the limit drives a node into it.  Program code stays
in memory if a process outside the node has read it first, so a real machine suffers more.

Sources: kernel documentation, "Control Group v2" and "Memory Resource Controller".
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from chaos.lab import ChaosLab
from flightmode.demo.cluster.host_names import DATABASES
from flightmode.demo.lab.cgroup import remove_tree

_OF_VERSION_1 = Path("/sys/fs/cgroup/memory")


class MemoryLab(ChaosLab):
    """Counts each database node's memory from its start, because pages don't follow a moved process."""

    _of_version_1: Path | None = None

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        try:
            self._count_memory()
        except BaseException:
            self.close()
            raise
        return self

    def _count_memory(self) -> None:
        root = self._cgroups.root
        assert root is not None, "this machine has no cgroups"
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, own = line.split(":", 2)
            if controllers == "memory":
                # Below this process's own group, so that its limit still holds.
                self._of_version_1 = _OF_VERSION_1 / own.lstrip("/") / root.name
                for node in DATABASES:
                    (self._of_version_1 / node).mkdir(parents=True, exist_ok=True)
                return
        (root / "cgroup.subtree_control").write_text("+memory")

    def close(self) -> None:
        super().close()
        if self._of_version_1 is not None and self._of_version_1.exists():
            remove_tree(self._of_version_1)

    def command_prefix(self, host: str) -> list[str]:
        if self._of_version_1 is None or host not in DATABASES:
            return super().command_prefix(host)
        enter = ["/bin/sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', str(self._of_version_1 / host)]
        return [*enter, *super().command_prefix(host)]

    @contextmanager
    def short_of_memory(self, node: str, spare_mb: int) -> Iterator[None]:
        """Leave the node only `spare_mb` for cached files, the kernel's tables and growth."""
        if self._of_version_1 is None:
            group, limit, unlimited = self._group(node), "memory.max", "max"
        else:
            group, limit, unlimited = self._of_version_1 / node, "memory.limit_in_bytes", "-1"
        stat = _read_counters(group / "memory.stat")
        held_bytes = stat["shmem"] + stat["anon" if "anon" in stat else "rss"]
        (group / limit).write_text(str(held_bytes + (spare_mb << 20)))
        hits = _count_limit_hits(group)
        try:
            yield
            assert _count_limit_hits(group) > hits, f"{node} never reached its limit"
        finally:
            (group / limit).write_text(unlimited)


def _count_limit_hits(group: Path) -> int:
    events = group / "memory.events"
    return _read_counters(events)["max"] if events.exists() else int((group / "memory.failcnt").read_text())


def _read_counters(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, path.read_text().splitlines())}
