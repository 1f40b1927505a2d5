"""The setup that `test_tablespaces.py` shares with other tests."""

import shutil
from pathlib import Path

from tests.integration.postgres_server import Node


async def space(node: Node, name: str) -> Path:
    """Create a tablespace, and return its directory."""
    place = node.config.data_dir.parent.parent / name
    place.mkdir()
    shutil.chown(place, node.config.user)
    await node.sql(f"CREATE TABLESPACE {name} LOCATION '{place}'")
    return place
