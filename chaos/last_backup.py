"""Ends a run with backups by taking and restoring one more, as an operator would.

The clients have stopped by then.  The restored data is compared with what they were told.
"""

import asyncio
import json
import sys
import time
from typing import Any

import psycopg

from chaos.clients import content
from chaos.history import Restored
from chaos.storage import Storage
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.load.connection import DeadlineConnection
from flightmode.errors import FlightmodeError, RehearsalFailed

_STORED_S = 180.0
"""The time limit for archiving the WAL that was missed during a storage outage."""
_MADE_S = 300.0
_RESTORED_S = 180.0
_READ_S = 30.0
_POLL_S = 1.0


async def restored(cluster: DemoCluster, storage: Storage) -> Restored:
    """Take a backup on the leader, restore it beside the cluster, and read all of it."""
    try:
        await storage.until_serving()
        await _stored(cluster, time.time())
        await _typed(cluster, "backup", "now", "--wait", f"{_MADE_S:.0f}", within_s=2 * _MADE_S)
        leader = (await cluster.wait_until(lambda picture: picture.is_healthy, "a leader")).state.leader
        found = await _typed(cluster, "restore", "--node", leader, within_s=_RESTORED_S)
        _, _, room, _, port, _, user, _ = found["psql"]
        where = f"host={room} port={port} user={user} dbname=ledger"
        try:
            link = await DeadlineConnection.open("restored", where, deadline_s=_READ_S)
            brought = Restored(await content(link, _READ_S))
            await link.close()
        finally:
            # Its server would hold the disk.
            await _does(cluster, "restore", "--node", leader, "--remove", within_s=_RESTORED_S)
        return brought
    except (FlightmodeError, psycopg.Error, TimeoutError) as failure:
        return Restored(None, str(failure) or type(failure).__name__)


async def _stored(cluster: DemoCluster, since_s: float) -> None:
    """Wait until all that was written up to then can be restored.  Raises RehearsalFailed."""
    until_s, told = time.monotonic() + _STORED_S, "nothing"
    while time.monotonic() < until_s:
        try:
            found = await _typed(cluster, "backup", "list", within_s=_READ_S)
        except RehearsalFailed as failure:
            # There is no backup yet.
            told = failure.message
        else:
            if (found["newest_wall_s"] or 0.0) > since_s and found["problem"] is None:
                return
            told = json.dumps(found)
        await asyncio.sleep(_POLL_S)
    raise RehearsalFailed(f"not all is stored {_STORED_S:.0f} s after the last commit: {told}")


async def _typed(cluster: DemoCluster, *words: str, within_s: float) -> dict[str, Any]:
    """What `flightmode …` answers.  Raises RehearsalFailed."""
    found: dict[str, Any] = json.loads(await _does(cluster, *words, "--json", within_s=within_s))
    return found


async def _does(cluster: DemoCluster, *words: str, within_s: float) -> str:
    """What `flightmode …` prints.  Raises RehearsalFailed with its own words."""
    argv = [sys.executable, "-m", "flightmode.cli.main", *words]
    argv += ["--config", str(cluster.write_operator_toml())]
    process = await asyncio.create_subprocess_exec(*argv, stdout=-1, stderr=-1)
    try:
        async with asyncio.timeout(within_s):
            out, err = await process.communicate()
    except TimeoutError:
        process.terminate()
        await process.wait()
        text = f"flightmode {' '.join(words)} has not ended within {within_s:.0f} s"
        raise RehearsalFailed(text) from None
    if process.returncode != 0:
        raise RehearsalFailed(f"flightmode {' '.join(words)}: {err.decode()[-2000:]}")
    return out.decode()
