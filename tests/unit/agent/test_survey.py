"""How soon a node repeats its readiness check."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent import failover_readiness_survey
from flightmode.agent.clock import SystemClock
from flightmode.model.failover_readiness_results import NodeReadiness
from tests.unit.decide.views import POLICY, follower

PROXY = "10.0.0.9"


class Node:
    """A fake node whose proxy connects after the first readiness check, or never."""

    def __init__(self, comes: tuple[str, ...]) -> None:
        self.comes, self.looks, self.looked_again = comes, 0, asyncio.Event()

    async def well(self) -> list[str]:
        return [node.name for node in POLICY.nodes]

    async def readiness(self, proxies: tuple[str, ...]) -> NodeReadiness:
        self.looks += 1
        if self.looks == 1:
            return NodeReadiness()
        self.looked_again.set()
        return NodeReadiness(clients=self.comes)


@pytest.mark.parametrize("comes", [(PROXY,), ()])
async def test_a_standby_that_misses_a_proxy_soon_looks_once_more(
    comes: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise `status` reports the proxy as cut off (FM673) for 25 s after a standby starts."""
    monkeypatch.setattr(failover_readiness_survey, "_CONNECTS_S", 0.0)
    monkeypatch.setattr(failover_readiness_survey, "READINESS_EVERY_S", 3600.0)
    node, view = Node(comes), replace(follower(), policy=replace(POLICY, proxies=(PROXY,)))
    surveyor = failover_readiness_survey.ReadinessSurveyor(SystemClock(), node, node, tmp_path)
    running = asyncio.create_task(surveyor.run(lambda: view))
    try:
        await asyncio.wait_for(node.looked_again.wait(), 60)
        await asyncio.wait({running}, timeout=0.1)
    finally:
        running.cancel()
        await asyncio.wait({running})
    assert surveyor.seen.readiness is not None
    assert (surveyor.seen.readiness.clients, node.looks) == (comes, 2)
