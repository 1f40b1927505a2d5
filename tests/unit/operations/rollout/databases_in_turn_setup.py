"""The setup that `test_databases_in_turn.py` shares with other tests."""

from pathlib import Path

from flightmode.config import parse_config
from flightmode.operations.local.cluster_dir import ClusterDir
from tests.unit.config.parsing_setup import GOOD

HERE = ClusterDir(parse_config(f"{GOOD}\n[databases.shop]"), Path("flightmode.toml"))
