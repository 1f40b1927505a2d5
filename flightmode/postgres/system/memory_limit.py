"""Limits the private memory of each process of a running server.

A query that exceeds the limit gets "out of memory".  Without it the kernel would kill the query's
process, and that stops the whole server.  Shared memory does not count (getrlimit(2), RLIMIT_DATA).

Recovery has no limit: it needs twice the size of a WAL record, and a server that can't replay one
never starts again.  So the postmaster gets its limit only after it has forked that process.
Our own maintenance lifts the limit of its processes (`sql/lift_memory_limit.py`).
"""

import os
import re
import resource
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import psutil

from flightmode.config.rules.parameter_units import parse_kilobytes
from flightmode.model.hosts.build_swap_file import SWAP_FILE, SWAP_MB
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.postmaster import find_postmaster

LIFTED_BYTES: Final = 1 << 60
"""The limit of a process that does maintenance.  It differs from "unlimited", so that we can leave it alone."""
_OF_THE_REST_MB: Final = 600
"""What the system and Flightmode's other programs use.

A node of 1 GB with an entry and a small application has about 240 MB available.  The limit must stay well below that.
Otherwise one query drives all programs' code out of memory, and the machine stands still before anything is killed.
"""
_LEAST_MB: Final = 160
_ALLOWANCES: Final = ("work_mem", "maintenance_work_mem", "autovacuum_work_mem", "logical_decoding_work_mem")
_RECOVERY: Final = re.compile(r"postgres: (.*: )?startup\b")


def compute_limit_bytes(total_mb: int, parameters: Iterable[tuple[str, str]]) -> int:
    """Return half of the memory that the rest leaves, but at least twice what the settings allow a process."""
    allowed = (2 * parse_kilobytes(value) << 10 for name, value in parameters if name.lower() in _ALLOWANCES)
    return min(max(_LEAST_MB << 20, (total_mb - _OF_THE_REST_MB) // 2 << 20, *allowed), sys.maxsize)


def measure_usable_swap_mb() -> int:
    """Return the machine's swap without a build's file, which PostgreSQL may not use."""
    lent_mb = SWAP_MB if os.path.exists(SWAP_FILE) else 0
    return max(0, (psutil.swap_memory().total >> 20) - lent_mb)


def apply_memory_limit(config: PostgresConfig) -> None:
    """Set or lift the limit of a server that has answered.  Its later processes inherit it."""
    postmaster, wanted = find_postmaster(config), resource.RLIM_INFINITY
    if postmaster is None:
        return
    if config.limits_memory and config.memory_mb is not None:
        wanted = compute_limit_bytes(config.memory_mb + measure_usable_swap_mb(), config.parameters)
    # A process may end meanwhile, and root in a container may not change another user's limits.
    with suppress(psutil.Error):
        soft, hard = postmaster.rlimit(resource.RLIMIT_DATA)
        # A hard limit is the owner's own.
        if soft == wanted or hard != resource.RLIM_INFINITY:
            return
        postmaster.rlimit(resource.RLIMIT_DATA, (wanted, hard))
        for child in postmaster.children():
            with suppress(psutil.Error):
                is_lifted = child.rlimit(resource.RLIMIT_DATA)[0] == LIFTED_BYTES
                if not is_lifted and not _RECOVERY.match(" ".join(child.cmdline())):
                    child.rlimit(resource.RLIMIT_DATA, (wanted, hard))
