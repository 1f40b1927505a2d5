"""How much memory each kind of machine needs, and what changes on a small one.  Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.provision.desired_state import KERNEL, DesiredHost, HostRole

NEEDED_MB: Final = {HostRole.DATABASE: 1024, HostRole.WITNESS: 512, HostRole.APP: 512}
"""The sizes that providers sell.  docs/reference/machines.md has the measurements."""
_REPORTED: Final = 0.78
"""The kernel keeps some memory for itself and for crash dumps, and reports only the rest."""
OVERCOMMIT: Final = "vm.overcommit_memory"
_STRICT_FROM_MB: Final = 2048

SCRIPT: Final = """awk '$1 == "MemTotal:" { print "memory", int($2 / 1024) }' /proc/meminfo"""


def report_too_little_memory(wanted: DesiredHost, memory_mb: int | None) -> Iterator[str]:
    """Report a machine that is too small.  The sentence continues after its name."""
    needed_mb = NEEDED_MB[wanted.role]
    if memory_mb is not None and memory_mb < needed_mb * _REPORTED:
        kind = {HostRole.DATABASE: "a database node", HostRole.WITNESS: "a witness"}
        yield (
            f"has {memory_mb} MB of memory, and {kind.get(wanted.role, 'the proxy')} needs a "
            f"machine with {needed_mb} MB: use a larger one"
        )


def adapt_to_memory(wanted: DesiredHost, memory_mb: int | None) -> DesiredHost:
    """Return the desired state for a machine of this size: a small one may overcommit.

    A node's programs reserve about twice what they use.  With 1 GB, strict accounting would
    refuse them memory while most of it is free.
    """
    is_small = memory_mb is not None and memory_mb < _STRICT_FROM_MB * _REPORTED
    if not is_small or OVERCOMMIT not in wanted.kernel:
        return wanted
    strict, usual = (f"{OVERCOMMIT} = {mode}".encode() for mode in (2, 0))
    files = (
        replace(e, content=e.content.replace(strict, usual), judge="") if e.path == KERNEL else e for e in wanted.files
    )
    return replace(wanted, kernel={**wanted.kernel, OVERCOMMIT: "0"}, files=tuple(files))
