"""The memory that the kernel takes last when a node runs short.  Pure.

A renewal of the lease needs the agent and etcd, so neither may wait for pages from the disk.  The
fence locks its own.
"""

from typing import Final

AGENT_KEEPS_MB: Final = 184
"""For the agent's unit, which includes its API."""
ETCD_KEEPS_MB: Final = 96

SYSTEM_SLICE_DROP_IN: Final = f"""# Made by `flightmode provision`: a service's MemoryLow counts only up to its slice's.
[Slice]
MemoryLow={AGENT_KEEPS_MB + ETCD_KEEPS_MB}M
"""
