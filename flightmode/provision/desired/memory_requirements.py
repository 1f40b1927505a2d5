"""How much memory each kind of machine needs.  Pure."""

from collections.abc import Iterator
from typing import Final

from flightmode.provision.desired.desired_state import DesiredHost, HostRole

NEEDED_MB: Final = {HostRole.DATABASE: 1024, HostRole.WITNESS: 512, HostRole.APP: 512}
"""The sizes that providers sell.  docs/reference/machines.md has the measurements."""
_REPORTED: Final = 0.78
"""The kernel keeps some memory for itself and for crash dumps, and reports only the rest."""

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
