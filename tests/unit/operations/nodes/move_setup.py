"""The setup that `test_move.py` shares with other tests."""

from pathlib import Path

from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.nodes.move_cluster import move_cluster
from tests.unit.operations.fake_cluster import World


async def move(toml: Path, text: str, world: World, *, drops: bool = False) -> None:
    here = load_cluster_dir(toml)
    await move_cluster(here, text, "elsewhere.toml", world, wait_s=0.5, report=ignore_progress, drop_commits=drops)
