"""The options that put a bench's hosts into different data centres (chaos/distant_lab.py)."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from chaos.delay_line import Distance
from chaos.distant_lab import DistantLab
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.lab_interface import Lab

RoundTrip = Annotated[float, typer.Option(min=0, max=1000, help="Between any two hosts. Implies --namespaces.")]
Jitter = Annotated[float, typer.Option(min=0, max=500, help="More or less, in each direction.")]
Loss = Annotated[float, typer.Option(min=0, max=20, help="Lost packets, in each direction.")]
Congestion = Annotated[str | None, typer.Option(help="TCP's congestion control: bbr or cubic. Else this machine's.")]
Backups = Annotated[bool, typer.Option(help="Back up, and so end a WAL segment each minute.")]


def distance_of(round_trip_ms: float, jitter_ms: float, loss_percent: float) -> Distance | None:
    """None if the options ask for no distance."""
    if 2 * jitter_ms > round_trip_ms:
        raise typer.BadParameter("--jitter-ms must be at most half of --round-trip-ms")
    if not (round_trip_ms or loss_percent):
        return None
    return Distance(round_trip_ms / 1e3, jitter_ms / 1e3, loss_percent / 100)


def distant_lab(hosts: Sequence[str], distance: Distance, congestion: str | None, logs: str) -> DistantLab:
    """A lab in which each node has a disk of its own."""
    return DistantLab(hosts, distance, with_disks=NODES, logs=Path(logs), congestion=congestion)


def backups_in(lab: Lab) -> str:
    """Make a directory for backups, and return its table.  The demo's own archives more often."""
    path = lab.scratch_dir / "repository"
    path.mkdir(mode=0o700)
    chown_to_node_user(path)
    return f'[backup]\nkind = "directory"\npath = "{path}"\n'
