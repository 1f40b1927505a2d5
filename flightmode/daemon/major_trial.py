"""Tries a major upgrade on one node, without changing its cluster.

`flightmode upgrade --postgres` runs this over SSH, as PostgreSQL's user:
`python -m flightmode.daemon.major_trial obstacles|rehearse NODE MAJOR`.  It prints one JSON object.
"""

import asyncio
import json
import sys
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any, Final

from flightmode.daemon.factories import postgres_config
from flightmode.daemon.restores.restore_factories import build_restore_into
from flightmode.daemon.startup.drop_libpq_variables import drop_libpq_variables
from flightmode.errors import FlightmodeError, RequestOpen
from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle, UpgradeWarning
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import News
from flightmode.path_exists import path_exists
from flightmode.postgres.major_upgrade.rehearsal import upgrade_copy
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.system.bin_dir import expected_bin_dir
from flightmode.postgres.wal.user_archive_command import has_user_archive
from flightmode.signals import reset_signals

_POLL_S: Final = 1.0


async def find_upgrade_blockers(cluster_dir: ClusterDir, node: str, major: int) -> dict[str, Any]:
    """Ask this node's running server what prevents the upgrade.  Raises PostgresError."""
    own = postgres_config(cluster_dir.config, node)
    found = await LocalMajorUpgrade(own, _bin_dir_resolver(cluster_dir)).find_obstacles(major)
    if path_exists(cluster_dir.node_locations(node).staging_dir):
        problem = f"{node} has a staging copy, which the new version could not start"
        found += (UpgradeObstacle("staging", problem, f"flightmode staging down --on {node}"),)
    return {"obstacles": [asdict(each) for each in found], "archives": await has_user_archive(own)}


async def rehearse_upgrade(cluster_dir: ClusterDir, node: str, major: int) -> dict[str, Any]:
    """Restore the present moment, upgrade that copy, and delete it.  Raises like a restore."""
    own = postgres_config(cluster_dir.config, node)
    copy = ScratchServer(own, own.data_dir.with_name(f"{own.data_dir.name}.upgrade-trial"))
    await _lock_scratch_dir(copy)
    warnings: list[UpgradeWarning] = []
    try:
        restoring = build_restore_into(copy, cluster_dir, node, _print_progress)
        if restoring.mark is not None:
            # The copy must have what the operator has just repaired.
            await restoring.mark(restoring.stored_s)
        restored = await restoring.start_scratch_server(None)
        upgrading = upgrade_copy(copy, own, major, _bin_dir_resolver(cluster_dir), warnings.append)
        took_s = await copy.run_with_disk_guard(upgrading)
    finally:
        await copy.remove()
    return {
        "took_s": took_s,
        "database_bytes": restored.backup.database_bytes,
        "warnings": [f"left to you: {warning.text}" if warning.is_left else warning.text for warning in warnings],
        "left": [each.text for each in warnings if each.is_left],
    }


def _bin_dir_resolver(cluster_dir: ClusterDir) -> Callable[[int], Path]:
    return partial(expected_bin_dir, cluster_dir.config.postgres.bin_dir)


async def _lock_scratch_dir(scratch: ScratchServer) -> None:
    """Wait for the rehearsal of an interrupted command, which ends by itself."""
    while True:
        try:
            return scratch.lock_directory()
        except RequestOpen:
            await asyncio.sleep(_POLL_S)


def _print_progress(news: News) -> None:
    print(news, file=sys.stderr)


def main() -> None:
    """Carry out one order."""
    drop_libpq_variables()
    order, node, major = sys.argv[1:]
    work = {"obstacles": find_upgrade_blockers, "rehearse": rehearse_upgrade}[order]
    try:
        answer = asyncio.run(work(load_cluster_dir(DEFAULT_CONFIG), node, int(major)))
    except FlightmodeError as failure:
        answer = {"error": str(failure), "hint": failure.hint_text}
    print(json.dumps(answer))


if __name__ == "__main__":
    reset_signals()
    main()
