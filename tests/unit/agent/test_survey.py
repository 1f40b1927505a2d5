"""How soon a node repeats its readiness check."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent import failover_readiness_survey
from flightmode.agent.clock import SystemClock
from flightmode.decide import decide
from flightmode.errors import FileMissing
from flightmode.model.cluster.action import Publish
from flightmode.model.cluster.failover_readiness_results import NodeReadiness, SecretsProgress
from tests.unit.decide.views import POLICY, follower
from tests.unit.views import view as healthy_view
from tests.wait import until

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


async def test_a_node_publishes_a_change_of_its_secrets_without_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failover_readiness_survey, "_SECRETS_EVERY_S", 0.0)
    changed = SecretsProgress(accepts_unsigned=True)
    looks = iter((SecretsProgress(), None))

    def read_secrets() -> SecretsProgress:
        if (found := next(looks, changed)) is None:
            raise FileMissing("it is being replaced")
        return found

    surveyor = failover_readiness_survey.ReadinessSurveyor(SystemClock(), Node(()), None, tmp_path, read_secrets)
    running = asyncio.create_task(surveyor.run(lambda: None))
    try:
        await until(lambda: surveyor.seen.secrets == changed, "the change is seen", 60)
    finally:
        running.cancel()
        await asyncio.wait({running})
    actions = decide(healthy_view("fra", survey=surveyor.seen)).actions
    assert [each.member.secrets for each in actions if isinstance(each, Publish)] == [changed]
