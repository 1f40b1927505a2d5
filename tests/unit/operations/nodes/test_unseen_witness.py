"""A witness that answers leaves only once its logs are known."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flightmode.errors import RequestRefused
from flightmode.model.monitoring.status import Status, StatusWitnessWal
from tests.unit.operations.fake_cluster import World
from tests.unit.operations.nodes.replace_setup import by, exchanging


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("later", "drops", "refusal"),
    [(0, False, None), (1, False, "1 older log"), (None, False, "it is unknown"), (None, True, None)],
)
async def test_a_replacement_waits_for_the_count_of_older_logs(
    toml: Path, later: int | None, drops: bool, refusal: str | None
) -> None:
    counts = iter([None])

    class Reconnecting(World):
        async def fetch_status(self, here: Any) -> Status:
            wal = StatusWitnessWal("wit", None, False, True, next(counts, later))
            return replace(await super().fetch_status(here), witness_wal=wal)

    with pytest.raises(RequestRefused, match=refusal) if refusal else nullcontext():
        await exchanging(toml, Reconnecting()).replace_node(by("10.0.0.4", "wit"), drop_commits=drops)
    assert ("par" in exchanging(toml, World()).cluster_dir.config.nodes) == (refusal is None)
