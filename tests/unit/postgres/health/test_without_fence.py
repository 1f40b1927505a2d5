"""Tests how a node observes its data directory before its fence is up."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.model.postgres.postgres_state import FenceView, PostgresRunState
from flightmode.postgres.server import PostgresServer
from tests.unit.postgres.sample_node import CONFIG
from tests.wait import WAIT_S


async def test_a_new_node_has_no_data_also_before_its_fence_is_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the node were taken for one with data, each new cluster would report FM611."""
    # A read that a busy machine delays would count as a dead disk.
    monkeypatch.setattr("flightmode.postgres.system.nonblocking_reads.WITHIN_S", WAIT_S)
    places = {"data_dir": tmp_path / "data", "socket_dir": tmp_path, "log": tmp_path / "log"}
    new = PostgresServer(replace(CONFIG, **places))
    try:
        assert (await new.observe(FenceView(reachable=False))).run is PostgresRunState.ABSENT
    finally:
        await new.close()
