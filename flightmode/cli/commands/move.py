"""`flightmode move`: move the whole cluster to other machines while it keeps serving."""

import asyncio
from pathlib import Path
from typing import Annotated

import typer

from flightmode.cli.options import AsJson, ConfigPath, DropCommits, DuringFlight, ReindexLater
from flightmode.cli.progress import make_progress_printer
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.checks.supported_release import require_supported_release
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir, read_config_text
from flightmode.operations.nodes.move_cluster import move_cluster
from flightmode.operations.rollout.network_access import NETWORK


def move(
    to: Annotated[Path, typer.Option("--to", help="A flightmode.toml that lists the new nodes.")],
    config: ConfigPath = DEFAULT_CONFIG,
    wait_s: Annotated[float, typer.Option("--wait", help="Seconds to wait for the cluster at each step.")] = 600.0,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    drop_commits: DropCommits = False,
    reindex_later: ReindexLater = False,
) -> None:
    """Move the cluster to other machines, even at another provider, while it keeps serving.

    The application machines are added first. Then up to three nodes are replaced, one at a time. Two complete
    copies of the data exist at all times, and writes move once, with a switchover. At the end, flightmode.toml
    matches the new file. The new nodes need new names and bare machines. A `host` there may be USER@ADDRESS:PORT,
    or an alias of ~/.ssh/config. If interrupted, run it again. It stops at a node that has commits which the
    primary lacks. --drop-commits applies to each node that leaves.
    """
    cluster_dir = load_cluster_dir(config)
    asyncio.run(require_no_flight(cluster_dir, during_flight=during_flight))
    asyncio.run(require_supported_release(cluster_dir))
    text = read_config_text(to)
    report = make_progress_printer(json=json)
    asyncio.run(
        move_cluster(
            cluster_dir,
            text,
            str(to),
            NETWORK,
            wait_s=wait_s,
            report=report,
            drop_commits=drop_commits,
            reindex_later=reindex_later,
        )
    )
